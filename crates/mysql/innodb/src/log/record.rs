//! Splits a log into mini-transactions, and those into typed records with absolute page offsets.

use super::number;
use crate::error::{Error, Result};
use crate::page::{Format, PAGE_BYTES, TYPE_AT};

/// The lap bit and the checksum.
pub(super) const TRAILER_BYTES: usize = 5;
/// First-byte values of file records, without their length.
pub(super) const FILE_MODIFY: u8 = 0xb0;
pub(super) const FILE_CHECKPOINT: u8 = 0xf0;
const FILE_CREATE: u8 = 0x80;
const FILE_DELETE: u8 = 0x90;
const FILE_RENAME: u8 = 0xa0;
const SAME_PAGE: u8 = 0x80;
/// A length up to this fits into the first byte.
pub(super) const SHORT_MAX: usize = 15;

/// A page of a tablespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageId {
    /// The tablespace; 0 is the system tablespace.
    pub space: u32,
    /// The page's number in it.
    pub page: u32,
}

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A change to a page.
    Page(PageId, Operation<'a>),
    /// A change to the file of this tablespace.
    File(u32, FileChange<'a>),
    /// Bookkeeping for the server's own checkpoints.
    Checkpoint,
}

/// What happens to a tablespace's file. Paths are as the server wrote them, such as `./shop/orders.ibd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileChange<'a> {
    /// It is about to be created at this path.
    Create(&'a [u8]),
    /// It is about to move to this path.
    Rename(&'a [u8]),
    /// It is about to be deleted.
    Delete,
}

/// What happens to a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    /// Its content no longer matters.
    Free,
    /// It becomes blank.
    Init,
    /// Bytes are stored.
    Write {
        /// Where.
        at: usize,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A pattern is repeated.
    Fill {
        /// Where.
        at: usize,
        /// Bytes to fill.
        length: usize,
        /// Never empty.
        pattern: &'a [u8],
    },
    /// Bytes are copied within the page.
    Copy {
        /// The destination.
        at: usize,
        /// Bytes to copy.
        length: usize,
        /// The source.
        from: usize,
    },
    /// It becomes an empty index page.
    InitIndex(Format),
    /// It becomes an empty undo page.
    InitUndo,
    /// An undo record is appended.
    AppendUndo(&'a [u8]),
    /// A row is inserted into an index page.
    Insert(Insert<'a>),
    /// A row is removed from an index page.
    Delete {
        /// The row before it, as a distance from the infimum.
        after: usize,
        /// On a compact page, the lengths of its variable header and of its data; redundant rows describe themselves.
        compact: Option<(usize, usize)>,
    },
}

/// A new row, described as a difference from the row before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Insert<'a> {
    /// The row before it, as a distance from the infimum.
    pub after: usize,
    /// Whether it takes the place of the first free row instead of new space.
    pub reuses: bool,
    /// Its minimum-row and delete marks.
    pub marks: u8,
    /// What depends on the page's format.
    pub shape: Shape,
    /// Bytes at the end of the variable header that equal the previous row's.
    pub shared_header: usize,
    /// Bytes at the start of the data that equal the previous row's.
    pub shared_data: usize,
    /// The rest of the variable header, then the rest of the data.
    pub literal: &'a [u8],
}

/// The format-specific part of an [`Insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// `ROW_FORMAT=REDUNDANT`.
    Redundant {
        /// Number of fields.
        fields: usize,
        /// Whether each field's end takes one byte instead of two.
        is_short: bool,
    },
    /// `ROW_FORMAT=COMPACT` and `DYNAMIC`.
    Compact {
        /// Bytes of [`Insert::literal`] that belong to the header.
        literal_header: usize,
        /// Whether the row has columns that were added instantly.
        is_instant: bool,
        /// How far its data begins after the data of the free row that it replaces.
        shift: isize,
    },
}

/// A complete mini-transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mtr<'a> {
    /// Its records, without the trailer.
    pub records: &'a [u8],
    /// The lap bit.
    pub lap: u8,
    /// Bytes from the start of the buffer to its end.
    pub end: usize,
}

/// The mini-transactions at the start of a buffer, up to the first that is incomplete or fails its checksum.
#[derive(Clone, Debug)]
pub struct Mtrs<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Mtrs<'a> {
    /// Starts at the first byte.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Mtrs<'a> {
        Mtrs { bytes, at: 0 }
    }
}

impl<'a> Iterator for Mtrs<'a> {
    type Item = Mtr<'a>;

    fn next(&mut self) -> Option<Mtr<'a>> {
        let all = &self.bytes[self.at..];
        let mut rest = all;
        while *rest.first()? > 1 {
            frame(&mut rest).ok()?;
        }
        let records = &all[..all.len() - rest.len()];
        let [lap, checksum @ ..] = rest.first_chunk::<TRAILER_BYTES>()?;
        if records.is_empty() || u32::from_be_bytes(*checksum) != crc32c::crc32c(records) {
            return None;
        }
        self.at += records.len() + TRAILER_BYTES;
        Some(Mtr { records, lap: *lap, end: self.at })
    }
}

/// Takes one record from the front: its first byte, and what follows its length.
#[inline]
fn frame<'a>(bytes: &mut &'a [u8]) -> Result<(u8, &'a [u8])> {
    let cut_short = || Error::Malformed("a record is cut short");
    let (first, all) = bytes.split_first().ok_or_else(cut_short)?;
    let mut rest = all;
    let length = match usize::from(first & 0x0f) {
        0 => number::take(&mut rest)? as usize + SHORT_MAX - (all.len() - rest.len()),
        short => short,
    };
    let (content, rest) = rest.split_at_checked(length).ok_or_else(cut_short)?;
    *bytes = rest;
    Ok((*first, content))
}

/// The records of one mini-transaction. Ends after the first error.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    page: Option<PageId>,
    /// Offsets count from here.
    cursor: usize,
}

impl<'a> Records<'a> {
    /// Decodes [`Mtr::records`].
    #[must_use]
    pub fn new(records: &'a [u8]) -> Records<'a> {
        Records { rest: records, page: None, cursor: 0 }
    }

    /// Without the records of other pages. A page split changes a few bytes of a tablespace's first pages, beside hundreds
    /// of rows that are slow to decode.
    pub(crate) fn for_page(mut self, id: PageId) -> impl Iterator<Item = Result<Record<'a>>> {
        std::iter::from_fn(move || {
            while self.skip_unless(id).is_some() {}
            self.next()
        })
    }

    /// Passes over the next record if it is another page's. Errors are left to [`Records::decode`].
    fn skip_unless(&mut self, id: PageId) -> Option<()> {
        let mut rest = self.rest;
        let (first, mut payload) = frame(&mut rest).ok()?;
        let page = if first & SAME_PAGE == 0 { page_id(&mut payload).ok()? } else { self.page? };
        (page != id).then(|| (self.rest, self.page) = (rest, Some(page)))
    }

    fn decode(&mut self) -> Result<Record<'a>> {
        let (first, mut payload) = frame(&mut self.rest)?;
        let page = match (first & SAME_PAGE != 0, self.page) {
            (true, None) => return file_record(first & 0xf0, payload),
            (true, Some(page)) => page,
            (false, _) => {
                self.cursor = 0;
                *self.page.insert(page_id(&mut payload)?)
            }
        };
        let kind = first >> 4 & 7;
        let operation = match kind {
            0 | 1 if !payload.is_empty() || first & SAME_PAGE != 0 => {
                return Err(Error::Malformed("FREE_PAGE or INIT_PAGE has a payload"));
            }
            0 => Operation::Free,
            1 => Operation::Init,
            2 => extended(payload)?,
            3..=5 => return Ok(Record::Page(page, self.physical(kind, payload)?)),
            6 => return Err(Error::Unsupported("RESERVED (6)".to_owned())),
            _ => return Err(Error::Unsupported("OPTION (7), written by debug builds".to_owned())),
        };
        self.cursor = TYPE_AT;
        Ok(Record::Page(page, operation))
    }

    /// WRITE, MEMSET or MEMMOVE.
    fn physical(&mut self, kind: u8, mut payload: &'a [u8]) -> Result<Operation<'a>> {
        let outside = || Error::Malformed("a change lies outside its page");
        let at = self.cursor + size(&mut payload)?;
        let length = if kind == 3 { payload.len() } else { size(&mut payload)? };
        if at + length > PAGE_BYTES {
            return Err(outside());
        }
        self.cursor = at + length;
        match kind {
            _ if payload.is_empty() => Err(Error::Malformed("a change has no content")),
            3 => Ok(Operation::Write { at, bytes: payload }),
            4 => Ok(Operation::Fill { at, length, pattern: payload }),
            _ => {
                let distance = size(&mut payload)?;
                let from = at.checked_add_signed(signed(distance + 2));
                let from = from.filter(|from| from + length <= PAGE_BYTES).ok_or_else(outside)?;
                nothing_left(payload, Operation::Copy { at, length, from })
            }
        }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>>;

    fn next(&mut self) -> Option<Result<Record<'a>>> {
        (!self.rest.is_empty()).then(|| self.decode().inspect_err(|_| self.rest = &[]))
    }
}

fn page_id(payload: &mut &[u8]) -> Result<PageId> {
    Ok(PageId { space: number::take(payload)?, page: number::take(payload)? })
}

fn size(payload: &mut &[u8]) -> Result<usize> {
    number::take(payload).map(|number| number as usize)
}

/// A number whose lowest bit is its sign.
fn signed(number: usize) -> isize {
    let magnitude = (number >> 1).cast_signed();
    if number & 1 == 1 { -magnitude } else { magnitude }
}

fn nothing_left<T>(payload: &[u8], decoded: T) -> Result<T> {
    if payload.is_empty() { Ok(decoded) } else { Err(Error::Malformed("a record is too long")) }
}

fn file_record(kind: u8, mut payload: &[u8]) -> Result<Record<'_>> {
    if kind == FILE_CHECKPOINT || kind == FILE_MODIFY {
        return Ok(Record::Checkpoint);
    }
    let space = number::take(&mut payload)?;
    number::take(&mut payload)?; // a page number that is always zero
    let change = match kind {
        FILE_CREATE => FileChange::Create(payload),
        FILE_DELETE => FileChange::Delete,
        FILE_RENAME => match payload.iter().position(|byte| *byte == 0) {
            Some(separator) => FileChange::Rename(&payload[separator + 1..]),
            None => return Err(Error::Malformed("FILE_RENAME has only one path")),
        },
        other => return Err(Error::Unsupported(format!("file record {other:#04x}"))),
    };
    Ok(Record::File(space, change))
}

fn extended(payload: &[u8]) -> Result<Operation<'_>> {
    let (subtype, mut rest) =
        payload.split_first().ok_or(Error::Malformed("EXTENDED has no subtype"))?;
    let operation = match subtype {
        0 => Operation::InitIndex(Format::Redundant),
        1 => Operation::InitIndex(Format::Compact),
        2 => Operation::InitUndo,
        3 => return Ok(Operation::AppendUndo(rest)),
        4 | 5 => return insert(Format::Redundant, *subtype == 5, rest),
        6 | 7 => return insert(Format::Compact, *subtype == 7, rest),
        8 => Operation::Delete { after: size(&mut rest)?, compact: None },
        9 => Operation::Delete {
            after: size(&mut rest)?,
            compact: Some((size(&mut rest)?, size(&mut rest)?)),
        },
        10 => return Err(Error::Unsupported("TRIM_PAGES (undo log truncation)".to_owned())),
        other => return Err(Error::Unsupported(format!("EXTENDED subtype {other}"))),
    };
    nothing_left(rest, operation)
}

fn insert(format: Format, reuses: bool, mut rest: &[u8]) -> Result<Operation<'_>> {
    let after = size(&mut rest)?;
    let shift = if format == Format::Compact && reuses { signed(size(&mut rest)?) } else { 0 };
    let packed = size(&mut rest)?;
    let (count, flag) = (packed >> 3, packed & 4 != 0);
    let shape = match format {
        Format::Redundant => Shape::Redundant { fields: count + 1, is_short: flag },
        Format::Compact => Shape::Compact { literal_header: count, is_instant: flag, shift },
    };
    let (shared_header, shared_data) = (size(&mut rest)?, size(&mut rest)?);
    let marks = (packed & 3) as u8;
    let literal = rest;
    Ok(Operation::Insert(Insert {
        after,
        reuses,
        marks,
        shape,
        shared_header,
        shared_data,
        literal,
    }))
}
