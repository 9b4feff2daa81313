//! What redo and the catalog need of a large record: its block references and a little of its main data.
//!
//! The rest (an old row, a message, invalidations) is for logical decoding and standbys, which read the rebuilt WAL.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use types::Span;

use super::LargeRecord;
use crate::cursor::Cursor;
use crate::error::WalError;
use crate::keys::Rel;
use crate::layout::op::{self, rm, xact_flags as flag};
use crate::layout::record as header;
use crate::record::{Record, block_header};
use crate::version::Dialect;

/// The fixed-size start of the main data, in the kinds of records that are cut short, is no longer.
const FIXED_BYTES: usize = 64;
/// The fragment headers of a record with 33 block references are shorter.
const HEADERS_BYTES_MAX: usize = 2048;
/// `TwoPhaseFileHeader`: its size, and where it counts the subtransactions and the bytes of the name.
const PREPARE_BYTES: usize = 72;
const PREPARE_SUBXACTS_AT: usize = 28;
const PREPARE_GID_LENGTH_AT: usize = 54;
/// A rollback with more subtransactions leaves them unmarked in `pg_xact`, as a crash does. The preload library
/// refuses to commit or prepare so many.
const ABORTED_SUBXACTS_MAX: usize = 14_000_000;
const REL_BYTES: usize = 12;
const INVALIDATION_BYTES: usize = 16;

/// A large record without the main data that storage does not need.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The record up to its main data.
    front: Vec<u8>,
    /// Where `front` has the length of the main data.
    length_at: usize,
    main: Vec<u8>,
    dropped: Vec<Rel>,
}

impl Summary {
    /// Summarizes a record. `read` gives ranges of its bytes.
    ///
    /// # Errors
    /// Those of `read`, and [`WalError::Malformed`].
    pub fn of<E: From<WalError>>(
        record: &LargeRecord,
        dialect: Dialect,
        read: &mut dyn FnMut(Range<usize>) -> Result<Vec<u8>, E>,
    ) -> Result<Summary, E> {
        let headers = read(0..HEADERS_BYTES_MAX)?;
        let length = record.length as usize;
        let (length_at, main_length) = main_header(&headers)
            .filter(|(at, main_length)| at + 4 + main_length <= length)
            .ok_or_else(|| malformed(record))?;
        let front = read(0..length - main_length)?;
        let mut data = MainData { record, at: front.len(), read };
        let mut dropped = Vec::new();
        let main = match (record.rmid, record.info & flag::OP_MASK) {
            (rm::XACT, op::xact::COMMIT | op::xact::COMMIT_PREPARED) => {
                data.end_of_transaction(dialect, true, &mut dropped)?
            }
            (rm::XACT, op::xact::ABORT | op::xact::ABORT_PREPARED) => {
                data.end_of_transaction(dialect, false, &mut dropped)?
            }
            (rm::XACT, op::xact::PREPARE) => data.prepare()?,
            // A checkpoint's list of locks, each of which was logged when it was taken.
            (rm::STANDBY, op::standby::LOCK) => vec![0; 4],
            (rm::XACT, op::xact::INVALIDATIONS)
            | (rm::STANDBY, op::standby::INVALIDATIONS)
            | (rm::HEAP | rm::LOGICALMSG, _) => data.take(FIXED_BYTES)?,
            // Pages or the number of processes bound all other kinds.
            _ => data.take(main_length)?,
        };
        Ok(Summary { front, length_at, main, dropped })
    }

    pub(super) fn noop() -> Summary {
        let mut front = vec![0; header::SIZE + 5];
        (front[header::RMID], front[header::INFO]) = (rm::XLOG, op::xlog::NOOP);
        front[header::SIZE] = header::ID_DATA_LONG;
        Summary { front, length_at: header::SIZE + 1, main: Vec::new(), dropped: Vec::new() }
    }

    /// The summary as a record at `span`. A transaction's end lacks [`Summary::dropped`], and a `PREPARE` most of its
    /// state.
    ///
    /// # Errors
    /// As [`Record::parse`].
    pub fn record(&self, dialect: Dialect, span: Span) -> Result<Record, WalError> {
        Record::parse(span, Bytes::from(self.assemble(dialect, &[])))
    }

    /// The relations that the record drops.
    #[must_use]
    pub fn dropped(&self) -> &[Rel] {
        &self.dropped
    }

    /// The summary's bytes, with `more` at the end of the main data.
    pub(super) fn assemble(&self, dialect: Dialect, more: &[&[u8]]) -> Vec<u8> {
        let mut bytes = [&[&self.front[..], &self.main[..]], more].concat().concat();
        let (length, main_length) = (bytes.len() as u32, (bytes.len() - self.front.len()) as u32);
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        bytes[self.length_at..][..4].copy_from_slice(&main_length.to_le_bytes());
        dialect.stamp(&mut bytes);
        bytes
    }
}

/// Where a record that begins with these bytes has the length of its main data, and that length.
fn main_header(bytes: &[u8]) -> Option<(usize, usize)> {
    let (mut headers, mut rel) = (Cursor::new(&bytes), None);
    headers.skip(header::SIZE)?;
    loop {
        match headers.u8()? {
            header::ID_DATA_LONG => {
                return Some((bytes.len() - headers.left(), headers.u32()? as usize));
            }
            header::ID_ORIGIN => headers.skip(2)?,
            header::ID_TOP_XID => headers.skip(4)?,
            id @ 0..=header::BLOCK_ID_MAX => {
                rel = Some(block_header(&mut headers, id, rel).ok()?.0.rel);
            }
            _ => return None,
        }
    }
}

fn malformed(record: &LargeRecord) -> WalError {
    let LargeRecord { start, rmid, info, .. } = *record;
    WalError::Malformed { start, rmid, info, what: "its data ends too early or contradicts itself" }
}

/// A cursor over main data that is read only where it is needed.
struct MainData<'a, E> {
    record: &'a LargeRecord,
    at: usize,
    read: &'a mut dyn FnMut(Range<usize>) -> Result<Vec<u8>, E>,
}

impl<E: From<WalError>> MainData<'_, E> {
    fn left(&self) -> usize {
        self.record.length as usize - self.at
    }

    fn skip(&mut self, count: usize) -> Result<Range<usize>, E> {
        if count > self.left() {
            return Err(malformed(self.record).into());
        }
        self.at += count;
        Ok(self.at - count..self.at)
    }

    fn take(&mut self, count: usize) -> Result<Vec<u8>, E> {
        let range = self.skip(count)?;
        (self.read)(range)
    }

    fn word(&mut self) -> Result<u32, E> {
        Ok(self.take(4)?.as_slice().get_u32_le())
    }

    /// The count of an optional list.
    fn count(&mut self, is_present: bool) -> Result<usize, E> {
        Ok(if is_present { self.word()? as usize } else { 0 })
    }

    /// `xl_xact_commit` or `xl_xact_abort` without its relations, statistics and invalidations.
    fn end_of_transaction(
        &mut self,
        dialect: Dialect,
        is_commit: bool,
        dropped: &mut Vec<Rel>,
    ) -> Result<Vec<u8>, E> {
        let mut main = self.take(8)?;
        let xinfo = self.word()?;
        let has = |flag: u32| xinfo & flag != 0;
        let lists = flag::HAS_RELFILENODES | flag::HAS_DROPPED_STATS | flag::HAS_INVALS;
        main.extend((xinfo & !lists | flag::HAS_SUBXACTS).to_le_bytes());
        if has(flag::HAS_DBINFO) {
            main.extend(self.take(8)?);
        }
        let subxacts = self.count(has(flag::HAS_SUBXACTS))?;
        let kept = if is_commit || subxacts <= ABORTED_SUBXACTS_MAX { subxacts } else { 0 };
        main.extend((kept as u32).to_le_bytes());
        main.append(&mut self.take(kept * 4)?);
        self.skip((subxacts - kept) * 4)?;
        let relations = self.count(has(flag::HAS_RELFILENODES))?;
        for rel in self.take(relations * REL_BYTES)?.as_chunks::<REL_BYTES>().0 {
            let mut rel = &rel[..];
            let [tablespace, database, relation] = [(); 3].map(|()| rel.get_u32_le());
            dropped.push(Rel { tablespace, database, relation });
        }
        let statistics = self.count(has(flag::HAS_DROPPED_STATS))?;
        self.skip(statistics * dialect.version.formats().dropped_statistics_size)?;
        let invalidations = self.count(is_commit && has(flag::HAS_INVALS))?;
        self.skip(invalidations * INVALIDATION_BYTES)?;
        // The prepared transaction, its name and the origin.
        main.extend(self.take(self.left())?);
        Ok(main)
    }

    /// The state of a prepared transaction up to the end of its subtransactions.
    fn prepare(&mut self) -> Result<Vec<u8>, E> {
        let mut main = self.take(PREPARE_BYTES)?;
        let subxacts = (&main[PREPARE_SUBXACTS_AT..]).get_u32_le() as usize;
        let name = usize::from((&main[PREPARE_GID_LENGTH_AT..]).get_u16_le());
        main.append(&mut self.take(name.next_multiple_of(8) + subxacts * 4)?);
        Ok(main)
    }
}
