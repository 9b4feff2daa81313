//! A WAL record that is too large to be stored whole, and the pieces that a volume stores instead.
//!
//! ```text
//! WAL      | header  blocks  main data ...................................................... |
//! volume   | first piece     | piece            | piece            | piece     | last piece   |
//!                            ^ multiples of 256 KiB                            ^ a page's start
//! ```
//!
//! A piece covers a range of the record's LSNs and has the record's bytes in that range. Its body is a well-formed
//! WAL record, so whoever parses bodies needs to know nothing of pieces:
//!
//! ```text
//! body     header with xl_prev = all ones | blocks | main data: what redo reads | the piece's bytes | trailer
//! trailer  piece start 8 | piece end 8 | record start 8 | xl_prev 8 | length 4 | segment size 4 | rmid 1 | info 1
//! ```
//!
//! The last piece's body is the record's [`Summary`]. The others are `NOOP` records.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use types::{Lsn, Span};

use crate::layout::{self, WAL_PAGE_SIZE, op, page_of, payload_offset, record as header};
use crate::version::Dialect;

mod summary;

pub use summary::Summary;

/// Longest record that is stored whole. With its held copy it just fits into a batch. Release 0.2 stores such records
/// whole too, so its daemons can take over from a newer one.
const WHOLE_BYTES_MAX: u32 = 29 << 20;
/// The same for `PREPARE TRANSACTION`, whose state the catalog stores once more.
const PREPARE_BYTES_MAX: u32 = 14 << 20;
const PIECE_BYTES: u64 = 256 << 10;
const PAGE: u64 = WAL_PAGE_SIZE as u64;
/// Marks the body of a piece. No real record links to this position.
const MARK: [u8; 8] = [0xff; 8];
const TRAILER_BYTES: usize = 42;

/// Where a record lies, and of which kind it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LargeRecord {
    /// Its start.
    pub start: Lsn,
    /// `xl_prev`.
    pub prev: Lsn,
    /// `xl_tot_len`.
    pub length: u32,
    segment_size: u32,
    rmid: u8,
    info: u8,
}

impl LargeRecord {
    /// No shorter record is cut into pieces.
    pub const LENGTH_MIN: u32 = PREPARE_BYTES_MAX + 1;

    /// The record at `start` that begins with these bytes, if it must be cut into pieces.
    #[must_use]
    pub fn of(start: Lsn, bytes: &[u8], segment_size: u32) -> Option<LargeRecord> {
        let bytes: &[u8; header::SIZE] = bytes.first_chunk()?;
        let record = LargeRecord {
            start,
            prev: Lsn((&bytes[header::PREV..]).get_u64_le()),
            length: (&bytes[..]).get_u32_le(),
            segment_size,
            rmid: bytes[header::RMID],
            info: bytes[header::INFO],
        };
        let whole_max = if record.is_prepare() { PREPARE_BYTES_MAX } else { WHOLE_BYTES_MAX };
        (record.length > whole_max && record.length <= header::LENGTH_MAX).then_some(record)
    }

    /// Whether it is a `PREPARE TRANSACTION`.
    #[must_use]
    pub fn is_prepare(&self) -> bool {
        self.rmid == op::rm::XACT && self.info & op::xact_flags::OP_MASK == op::xact::PREPARE
    }

    /// Its aligned end.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.position_of(self.length as usize - 1).plus(1).aligned()
    }

    /// Where its byte with this offset lies.
    #[must_use]
    pub fn position_of(&self, offset: usize) -> Lsn {
        let first = payload_offset(self.start, self.segment_size);
        layout::payload_position(first + offset as u64, self.segment_size)
    }

    /// How many of its bytes lie before `position`.
    #[must_use]
    pub fn offset_of(&self, position: Lsn) -> usize {
        let [first, at] = [self.start, position].map(|at| payload_offset(at, self.segment_size));
        at.saturating_sub(first).min(self.length.into()) as usize
    }

    /// The piece that follows a log which ends at `stored`; `None` once that log has the whole record.
    ///
    /// Every piece is at least a page long, so that a `NOOP` record can take its place.
    #[must_use]
    pub fn piece_after(&self, stored: Lsn) -> Option<Piece> {
        let record_end = self.end();
        if stored >= record_end {
            return None;
        }
        let last_page = page_of(Lsn(record_end.0 - 1));
        let last_piece = Lsn(last_page.0 - PAGE);
        let (start, least) = if stored <= self.start {
            (self.start, self.start.0 + PAGE)
        } else {
            (layout::record_start(stored, self.segment_size), stored.0 + 1)
        };
        let boundary = Lsn(least.next_multiple_of(PIECE_BYTES)).min(last_piece);
        let end = if start >= last_piece { record_end } else { boundary };
        Some(Piece { record: *self, span: Span { start, end } })
    }
}

/// One piece of a large record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Piece {
    /// The record.
    pub record: LargeRecord,
    /// The piece's range of the log.
    pub span: Span,
}

impl Piece {
    /// The piece that has this body, and its bytes of the record; `None` for a whole record.
    #[must_use]
    pub fn of(body: &[u8]) -> Option<(Piece, &[u8])> {
        if body.get(header::PREV..header::INFO)? != MARK {
            return None;
        }
        let (rest, trailer) = body.split_last_chunk::<TRAILER_BYTES>()?;
        let piece = Piece::decode(trailer)?;
        Some((piece, &rest[rest.len().checked_sub(piece.range().len())?..]))
    }

    /// Whether the record begins with it.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.span.start == self.record.start
    }

    /// Whether the record ends with it.
    #[must_use]
    pub fn is_last(&self) -> bool {
        self.span.end == self.record.end()
    }

    /// A number below 8192 that rises from each piece of a record to the next.
    #[must_use]
    pub fn index(&self) -> u32 {
        let boundaries = self.span.start.0 / PIECE_BYTES - self.record.start.0 / PIECE_BYTES;
        boundaries as u32 + u32::from(self.is_last())
    }

    /// Which of the record's bytes it has.
    #[must_use]
    pub fn range(&self) -> Range<usize> {
        self.record.offset_of(self.span.start)..self.record.offset_of(self.span.end)
    }

    /// Its body. `bytes` are those of [`Piece::range`]; without a summary the body is a `NOOP`.
    #[must_use]
    pub fn body(&self, dialect: Dialect, summary: Option<&Summary>, bytes: &[u8]) -> Bytes {
        let more = [bytes, &self.encode()];
        let mut body = summary.unwrap_or(&Summary::noop()).assemble(dialect, &more);
        body[header::PREV..header::INFO].copy_from_slice(&MARK);
        if self.is_first() {
            // The record's own header is stored as PostgreSQL wrote it.
            let at = body.len() - TRAILER_BYTES - bytes.len();
            Dialect::default().stamp(&mut body[at..]);
        }
        body.into()
    }

    /// Its trailer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let LargeRecord { start, prev, length, segment_size, rmid, info } = self.record;
        let mut out = Vec::with_capacity(TRAILER_BYTES);
        for position in [self.span.start, self.span.end, start, prev] {
            out.put_u64_le(position.0);
        }
        out.put_u32_le(length);
        out.put_u32_le(segment_size);
        out.put_slice(&[rmid, info]);
        out
    }

    /// The piece that a trailer describes; `None` when no record has such a piece.
    #[must_use]
    pub fn decode(mut trailer: &[u8]) -> Option<Piece> {
        if trailer.len() != TRAILER_BYTES {
            return None;
        }
        let [piece_start, piece_end, start, prev] = [(); 4].map(|()| Lsn(trailer.get_u64_le()));
        let [length, segment_size] = [(); 2].map(|()| trailer.get_u32_le());
        let (rmid, info) = (trailer[0], trailer[1]);
        let record = LargeRecord { start, prev, length, segment_size, rmid, info };
        let is_possible = layout::is_segment_size(segment_size)
            && (LargeRecord::LENGTH_MIN..=header::LENGTH_MAX).contains(&length)
            && start.0 <= u64::MAX >> 1
            && start <= piece_start
            && piece_start < piece_end
            && piece_end <= record.end();
        is_possible.then_some(Piece { record, span: Span { start: piece_start, end: piece_end } })
    }
}
