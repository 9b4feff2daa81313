//! A delta file of format 2: changes of one group sorted by key, in blocks that can be read alone, and a table of those blocks.

use std::ops::Range;

use bytes::Bytes;
use types::{Lsn, PageKey, Span};

use super::fields::{Fields, FormatError, check};

const APPLY: u8 = 0;
const PUT: u8 = 1;
const DELETE: u8 = 2;
const APPLY_AGAIN: u8 = 3;

/// What an entry does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The engine applies this record to the page.
    Apply(Bytes),
    /// The page's whole content.
    Put(Bytes),
    /// The pages from the entry's key up to this one cease to exist.
    Delete(PageKey),
}

/// One change of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The page, or the first key of a deletion.
    pub key: PageKey,
    /// The record.
    pub span: Span,
    /// Its place among the changes of the record's part.
    pub order: u32,
    /// The change.
    pub action: Action,
}

impl Entry {
    /// Its place in the log.
    #[must_use]
    pub fn position(&self) -> (Lsn, u32) {
        (self.span.end, self.order)
    }

    /// What a run is sorted by.
    #[must_use]
    pub fn rank(&self) -> (PageKey, Lsn, u32) {
        (self.key, self.span.end, self.order)
    }

    /// The keys and the position that it concerns.
    #[must_use]
    pub fn bounds(&self) -> Bounds {
        let last = match self.action {
            Action::Delete(to) => to.max(self.key),
            _ => self.key,
        };
        Bounds { first: self.key, last, low: self.span.end, high: self.span.end }
    }
}

/// The keys and record ends of some entries, all inclusive. A deletion counts with its whole range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The lowest key.
    pub first: PageKey,
    /// The highest key.
    pub last: PageKey,
    /// The lowest end.
    pub low: Lsn,
    /// The highest end.
    pub high: Lsn,
}

impl Bounds {
    /// The bounds of both.
    #[must_use]
    pub fn join(self, other: Bounds) -> Bounds {
        Bounds {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            low: self.low.min(other.low),
            high: self.high.max(other.high),
        }
    }

    /// Whether there may be changes of these keys that end after `after`, and at or below `upto`.
    #[must_use]
    pub fn touches(&self, keys: &Range<PageKey>, after: Lsn, upto: Lsn) -> bool {
        self.first < keys.end && self.last >= keys.start && self.high > after && self.low <= upto
    }
}

/// Reads a block's content.
///
/// # Errors
/// When it is malformed.
pub fn decode_block(content: Bytes) -> Result<Vec<Entry>, FormatError> {
    let (mut fields, mut entries) = (Fields(content), Vec::<Entry>::new());
    while !fields.0.is_empty() {
        let (key, end, length) = (fields.key()?, fields.u64()?, fields.u64()?);
        check(0 < length && length <= end, "a record's positions disagree")?;
        let (span, order) = (Span { start: Lsn(end - length), end: Lsn(end) }, fields.u32()?);
        let action = match fields.array()? {
            [APPLY] => Action::Apply(fields.bytes()?),
            [PUT] => Action::Put(fields.bytes()?),
            [DELETE] => Action::Delete(fields.key()?),
            [APPLY_AGAIN] => match entries.get(fields.u32()? as usize) {
                Some(Entry { action: action @ Action::Apply(_), span: of, .. }) if *of == span => {
                    action.clone()
                }
                _ => return Err(FormatError::Malformed("an entry refers to no record")),
            },
            _ => return Err(FormatError::Malformed("a change is of an unknown kind")),
        };
        let entry = Entry { key, span, order, action };
        let ascends = entries.last().is_none_or(|last| last.rank() < entry.rank());
        check(ascends, "an entry is out of order")?;
        entries.push(entry);
    }
    Ok(entries)
}

/// Each block's bounds and its bytes within the file. The blocks follow each other from offset zero on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(pub Vec<(Bounds, Range<u64>)>);

impl Table {
    /// Reads its content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Table, FormatError> {
        let (mut fields, mut blocks, mut offset) = (Fields(content), Vec::new(), 0);
        while !fields.0.is_empty() {
            let (first, last) = (fields.key()?, fields.key()?);
            let (low, high, end) = (Lsn(fields.u64()?), Lsn(fields.u64()?), fields.u64()?);
            check(first <= last && low <= high && offset < end, "a block's bounds disagree")?;
            blocks.push((Bounds { first, last, low, high }, offset..end));
            offset = end;
        }
        Ok(Table(blocks))
    }
}
