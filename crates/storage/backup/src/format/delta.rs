//! A delta file: changes of one group sorted by key, in blocks that can be read alone, and a table of those blocks.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use types::{Lsn, PageKey, Span};

use super::fields::{Fields, FormatError, check, put_bytes};

const APPLY: u8 = 0;
const PUT: u8 = 1;
const DELETE: u8 = 2;
const APPLY_AGAIN: u8 = 3;
/// Bytes of an entry without its body or content.
pub const ENTRY_BYTES: usize = PageKey::SIZE + 8 + 8 + 4 + 1 + 4;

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

    /// Bytes of its body or content.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        match &self.action {
            Action::Apply(bytes) | Action::Put(bytes) => bytes.len(),
            Action::Delete(_) => PageKey::SIZE,
        }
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

/// A block that is being filled. A record that changes several of its pages is stored once.
#[derive(Debug, Default)]
pub struct BlockBuilder {
    content: Vec<u8>,
    bounds: Option<Bounds>,
    count: u32,
    /// The first entry that has each record's body, by the record's start and end.
    bodies: BTreeMap<(Lsn, Lsn), (u32, Bytes)>,
    largest: usize,
}

impl BlockBuilder {
    /// The entry of this block that has the same record.
    pub(crate) fn earlier_copy(&self, entry: &Entry) -> Option<u32> {
        let (at, body) = self.bodies.get(&(entry.span.start, entry.span.end))?;
        matches!(&entry.action, Action::Apply(own) if own == body).then_some(*at)
    }

    /// Whether the entry fits. The largest body does not count, so that a record of many pages is not repeated for each.
    #[must_use]
    pub fn has_room(&self, entry: &Entry, bytes_max: usize) -> bool {
        let more = if self.earlier_copy(entry).is_some() { 0 } else { entry.payload_bytes() };
        self.count == 0 || self.content.len() + more <= bytes_max + self.largest.max(more)
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: &Entry) {
        let (copy, out) = (self.earlier_copy(entry), &mut self.content);
        out.put_slice(&entry.key.0);
        out.put_u64_le(entry.span.end.0);
        out.put_u64_le(entry.span.end.bytes_since(entry.span.start));
        out.put_u32_le(entry.order);
        match (&entry.action, copy) {
            (Action::Apply(_), Some(at)) => {
                out.put_u8(APPLY_AGAIN);
                out.put_u32_le(at);
            }
            (Action::Apply(body), None) => {
                out.put_u8(APPLY);
                put_bytes(out, body);
                self.bodies.insert((entry.span.start, entry.span.end), (self.count, body.clone()));
            }
            (Action::Put(content), _) => {
                out.put_u8(PUT);
                put_bytes(out, content);
            }
            (Action::Delete(to), _) => {
                out.put_u8(DELETE);
                out.put_slice(&to.0);
            }
        }
        self.largest = self.largest.max(entry.payload_bytes());
        self.bounds = Some(self.bounds.map_or(entry.bounds(), |known| known.join(entry.bounds())));
        self.count += 1;
    }

    /// Its bounds and content; `None` if it is empty.
    #[must_use]
    pub fn finish(self) -> Option<(Bounds, Vec<u8>)> {
        Some((self.bounds?, self.content))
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
    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (bounds, bytes) in &self.0 {
            out.put_slice(&bounds.first.0);
            out.put_slice(&bounds.last.0);
            out.put_u64_le(bounds.low.0);
            out.put_u64_le(bounds.high.0);
            out.put_u64_le(bytes.end);
        }
        out
    }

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
