//! Keys and contents of the pages that store holds, version 1.
//!
//! Keys that begin with 0xF0 to 0xF3 are reserved in every engine. Numbers in keys are big-endian, those in contents
//! LEB128; `bytes` is a length and that many bytes.
//!
//! ```text
//! page        key                                content
//! floor       F0                                 version | position
//! hold        F1 | number 8                      version | name bytes | 0, or 1 and from | limit | state bytes
//! attachment  F2 | position 8 | end 8 | index 2  the consumer's bytes
//! record      F3 | end 8                         version | end - start | start - prev | n | n x part
//!
//! part        group | 0 (the last body again), or 1 and body bytes | n | n x change
//! change      0 key (apply) | 1 key, content bytes (put) | 2 key, key (delete)
//! ```

use bytes::{Buf as _, Bytes};
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

use super::Hold;
use crate::Record;

const VERSION: u64 = 1;

const FLOOR: u8 = 0xf0;
const HOLD: u8 = 0xf1;
const ATTACHMENT: u8 = 0xf2;
const RECORD: u8 = 0xf3;

/// What a change adds to a batch besides its content, at most.
const CHANGE_BYTES: usize = 64;

/// Why held log cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HoldError {
    /// It was released or never held. The consumer has lost its position and must start over.
    #[error("the volume does not hold the log after {0}")]
    NotHeld(Lsn),
    /// A newer release wrote the page: upgrade.
    #[error("log holds are stored in format {0}, which is newer than this program; upgrade it")]
    Version(u64),
    /// The page is not one that a writer makes.
    #[error("a log hold page is malformed: {0}")]
    Malformed(&'static str),
}

fn key(kind: u8, number: u64) -> PageKey {
    let mut key = PageKey::MIN;
    key.0[0] = kind;
    key.0[1..9].copy_from_slice(&number.to_be_bytes());
    key
}

/// The number that follows a key's first byte.
pub(super) fn position(key: PageKey) -> Lsn {
    Lsn((&key.0[1..9]).get_u64())
}

/// The next key. The last byte of every key here is zero.
pub(super) fn after(mut key: PageKey) -> PageKey {
    key.0[PageKey::SIZE - 1] = 1;
    key
}

pub(super) fn floor_key() -> PageKey {
    key(FLOOR, 0)
}

pub(super) fn hold_keys() -> (PageKey, PageKey) {
    (key(HOLD, 0), key(HOLD + 1, 0))
}

pub(super) fn record_key(end: Lsn) -> PageKey {
    key(RECORD, end.0)
}

pub(super) fn attachment_key(position: Lsn, end: Lsn, index: u16) -> PageKey {
    let mut key = key(ATTACHMENT, position.0);
    key.0[9..17].copy_from_slice(&end.0.to_be_bytes());
    key.0[17..19].copy_from_slice(&index.to_be_bytes());
    key
}

fn put_or_delete(key: PageKey, page: Option<Bytes>) -> Change {
    page.map_or(Change::Delete { from: key, to: after(key) }, |page| Change::Put(key, page))
}

pub(super) fn change_hold(number: u64, page: Option<Bytes>) -> Change {
    put_or_delete(key(HOLD, number), page)
}

/// Stores the floor and releases what lies below it; everything, without one.
pub(super) fn move_floor(floor: Option<Lsn>) -> [Change; 3] {
    let page = floor.map(|floor| {
        let mut out = Vec::new();
        put_number(&mut out, VERSION);
        put_number(&mut out, floor.0);
        Bytes::from(out)
    });
    let floor = floor.unwrap_or(Lsn::MAX);
    [
        put_or_delete(floor_key(), page),
        Change::Delete { from: key(ATTACHMENT, 0), to: key(ATTACHMENT, floor.0) },
        Change::Delete { from: key(RECORD, 0), to: after(record_key(floor)) },
    ]
}

pub(super) fn decode_floor(page: &Bytes) -> Result<Lsn, HoldError> {
    let mut reader = Reader::new(page)?;
    let floor = Lsn(reader.number()?);
    reader.finish(floor)
}

pub(super) fn encode_hold(name: &str, hold: &Hold) -> Bytes {
    let mut out = Vec::new();
    put_number(&mut out, VERSION);
    put_bytes(&mut out, name.as_bytes());
    put_number(&mut out, hold.from.is_some().into());
    if let Some(from) = hold.from {
        put_number(&mut out, from.0);
    }
    put_number(&mut out, hold.limit_bytes);
    put_bytes(&mut out, &hold.state);
    out.into()
}

/// The name and hold that a page stores.
///
/// # Errors
/// When it stores none.
pub fn decode_hold(page: &Bytes) -> Result<(String, Hold), HoldError> {
    let mut reader = Reader::new(page)?;
    let name = String::from_utf8(reader.bytes()?.into());
    let name = name.map_err(|_| HoldError::Malformed("a name is not UTF-8"))?;
    let from = if reader.flag()? { Some(Lsn(reader.number()?)) } else { None };
    let hold = Hold { from, limit_bytes: reader.number()?, state: reader.bytes()? };
    reader.finish((name, hold))
}

/// An upper bound on the bytes of a record's page, and on those of any one of its parts in a batch.
pub(super) fn weight(record: &Record) -> usize {
    let change = |change: &Change| match change {
        Change::Put(_, content) => CHANGE_BYTES + content.len(),
        _ => CHANGE_BYTES,
    };
    let (mut last, mut bytes) = (&[][..], CHANGE_BYTES);
    for (_, changes, body) in &record.parts {
        bytes += changes.iter().map(change).sum::<usize>();
        if is_new(body, &mut last) {
            bytes += body.len();
        }
    }
    bytes
}

/// Whether a body has to be written out. The parts of a record mostly have the same one, or none.
fn is_new<'a>(body: &'a [u8], last: &mut &'a [u8]) -> bool {
    body.is_empty() || std::mem::replace(last, body) != body
}

pub(super) fn encode_record(record: &Record) -> Bytes {
    let Record { span, prev, parts } = record;
    let mut out = Vec::with_capacity(weight(record));
    put_number(&mut out, VERSION);
    put_number(&mut out, span.end.bytes_since(span.start));
    put_number(&mut out, span.start.bytes_since(*prev));
    put_number(&mut out, parts.len() as u64);
    let mut last = &[][..];
    for (group, changes, body) in parts {
        put_number(&mut out, group.0.into());
        let is_new = is_new(body, &mut last);
        put_number(&mut out, is_new.into());
        if is_new {
            put_bytes(&mut out, body);
        }
        put_number(&mut out, changes.len() as u64);
        for change in changes {
            put_change(&mut out, change);
        }
    }
    out.into()
}

fn put_change(out: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Apply(key) => {
            out.push(0);
            out.extend_from_slice(&key.0);
        }
        Change::Put(key, content) => {
            out.push(1);
            out.extend_from_slice(&key.0);
            put_bytes(out, content);
        }
        Change::Delete { from, to } => {
            out.push(2);
            out.extend_from_slice(&from.0);
            out.extend_from_slice(&to.0);
        }
    }
}

/// The record that ends at `end`, from its page.
///
/// # Errors
/// When the page stores none.
pub fn decode_record(end: Lsn, page: &Bytes) -> Result<Record, HoldError> {
    let mut reader = Reader::new(page)?;
    let start = reader.distance_below(end)?;
    let prev = reader.distance_below(start)?;
    let (mut parts, mut last) = (Vec::new(), Bytes::new());
    for _ in 0..reader.number()? {
        let group = u32::try_from(reader.number()?);
        let group = GroupId(group.map_err(|_| HoldError::Malformed("a group's number"))?);
        let body = if reader.flag()? { reader.bytes()? } else { last.clone() };
        if !body.is_empty() {
            last = body.clone();
        }
        let mut changes = Vec::new();
        for _ in 0..reader.number()? {
            changes.push(reader.change()?);
        }
        parts.push((group, changes, body));
    }
    reader.finish(Record { span: Span { start, end }, prev, parts })
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// What is left of a page.
struct Reader(Bytes);

impl Reader {
    fn new(page: &Bytes) -> Result<Reader, HoldError> {
        let mut reader = Reader(page.clone());
        match reader.number()? {
            VERSION => Ok(reader),
            other => Err(HoldError::Version(other)),
        }
    }

    fn take(&mut self, length: u64) -> Result<Bytes, HoldError> {
        let length = usize::try_from(length).ok().filter(|length| *length <= self.0.len());
        Ok(self.0.split_to(length.ok_or(HoldError::Malformed("it is cut short"))?))
    }

    fn number(&mut self) -> Result<u64, HoldError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.0.try_get_u8().map_err(|_| HoldError::Malformed("it is cut short"))?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(HoldError::Malformed("a number is too long"))
    }

    fn distance_below(&mut self, position: Lsn) -> Result<Lsn, HoldError> {
        let below = position.0.checked_sub(self.number()?);
        below.map(Lsn).ok_or(HoldError::Malformed("a position below zero"))
    }

    fn flag(&mut self) -> Result<bool, HoldError> {
        match self.number()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(HoldError::Malformed("a flag is neither 0 nor 1")),
        }
    }

    fn bytes(&mut self) -> Result<Bytes, HoldError> {
        let length = self.number()?;
        self.take(length)
    }

    fn key(&mut self) -> Result<PageKey, HoldError> {
        let mut key = PageKey::MIN;
        key.0.copy_from_slice(&self.take(PageKey::SIZE as u64)?);
        Ok(key)
    }

    fn change(&mut self) -> Result<Change, HoldError> {
        match self.number()? {
            0 => Ok(Change::Apply(self.key()?)),
            1 => Ok(Change::Put(self.key()?, self.bytes()?)),
            2 => Ok(Change::Delete { from: self.key()?, to: self.key()? }),
            _ => Err(HoldError::Malformed("a change of no known kind")),
        }
    }

    fn finish<T>(self, value: T) -> Result<T, HoldError> {
        match self.0.is_empty() {
            true => Ok(value),
            false => Err(HoldError::Malformed("bytes after its end")),
        }
    }
}
