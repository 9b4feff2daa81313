//! Reads holds, the held log and attachments back from the pages of their group.
//!
//! A reader never skips: log that is not held, or that has a gap, is an error (V18).

use bytes::Bytes;
use types::{Lsn, PageKey, Span};

use super::Holds;
use super::format::{self, HoldError};
use crate::Record;

/// Key, version and content of pages in key order, and the first key not looked at (`None` at the range's end).
pub type Scanned = (Vec<(PageKey, Lsn, Bytes)>, Option<PageKey>);

/// The pages of [`super::GROUP`] as of a durable point.
pub trait Scan {
    /// Why pages cannot be read, or make no sense.
    type Error: From<HoldError>;

    /// Some of the first pages in `from..to`.
    ///
    /// # Errors
    /// When they cannot be read.
    fn scan(&mut self, from: PageKey, to: PageKey) -> Result<Scanned, Self::Error>;

    /// The held records that end above `after`, up to and including the first one that ends at or above `until`,
    /// as they were before they were held.
    ///
    /// # Errors
    /// When one of them is not held.
    fn held_log(&mut self, after: Lsn, until: Lsn) -> Result<Vec<Record>, Self::Error> {
        let mut records: Vec<Record> = Vec::new();
        let range = (format::record_key(after.plus(1)), format::record_key(Lsn::MAX));
        let is_done = |records: &[Record]| records.last().is_some_and(|r| r.span.end >= until);
        visit(self, range, |key, page| {
            let record = format::decode_record(format::position(key), &page)?;
            if let Some(before) = records.last().filter(|before| before.span.start != record.prev) {
                return Err(HoldError::NotHeld(before.span.end));
            }
            records.push(record);
            Ok(!is_done(&records))
        })?;
        // Read afterwards: the floor only rises, so nothing had been released when the records were read.
        if floor(self)?.is_none_or(|floor| floor > after) {
            return Err(HoldError::NotHeld(after).into());
        }
        match is_done(&records) {
            true => Ok(records),
            false => Err(HoldError::NotHeld(records.last().map_or(after, |r| r.span.end)).into()),
        }
    }

    /// The attachments at or above a position, ordered by position and then as they were attached.
    ///
    /// # Errors
    /// When they cannot be read.
    fn attachments(&mut self, from: Lsn) -> Result<Vec<(Lsn, Bytes)>, Self::Error> {
        let mut found = Vec::new();
        let key = |position| format::attachment_key(position, Lsn::ZERO, 0);
        visit(self, (key(from), key(Lsn::MAX)), |key, page| {
            found.push((format::position(key), page));
            Ok(true)
        })?;
        Ok(found)
    }
}

impl Holds {
    /// The holds of a volume whose last record is `last`, read as of that record.
    ///
    /// # Errors
    /// When the pages cannot be read.
    pub fn load<S: Scan>(pages: &mut S, last: Span) -> Result<Holds, S::Error> {
        let mut holds = Holds { end: last.end, ..Holds::default() };
        visit(pages, format::hold_keys(), |key, page| {
            let (name, hold) = format::decode_hold(&page)?;
            holds.holds.insert(name, (format::position(key).0, hold));
            Ok(true)
        })?;
        holds.floor = floor(pages)?;
        if holds.floor.is_some_and(|floor| floor < last.end)
            && page(pages, format::record_key(last.end))?.is_none()
        {
            (holds.floor, holds.interrupted) = (None, true);
        }
        Ok(holds)
    }
}

fn floor<S: Scan + ?Sized>(pages: &mut S) -> Result<Option<Lsn>, S::Error> {
    let stored = page(pages, format::floor_key())?;
    Ok(stored.as_ref().map(format::decode_floor).transpose()?)
}

fn page<S: Scan + ?Sized>(pages: &mut S, key: PageKey) -> Result<Option<Bytes>, S::Error> {
    let mut found = None;
    visit(pages, (key, format::after(key)), |_, page| {
        found = Some(page);
        Ok(false)
    })?;
    Ok(found)
}

/// Gives `take` the pages of a range in key order, until it returns false.
fn visit<S: Scan + ?Sized>(
    pages: &mut S,
    (mut from, to): (PageKey, PageKey),
    mut take: impl FnMut(PageKey, Bytes) -> Result<bool, HoldError>,
) -> Result<(), S::Error> {
    loop {
        let (found, next) = pages.scan(from, to)?;
        for (key, _, page) in found {
            if !take(key, page)? {
                return Ok(());
            }
        }
        match next {
            Some(next) if next > from => from = next,
            Some(_) => return Err(HoldError::Malformed("a scan does not advance").into()),
            None => return Ok(()),
        }
    }
}
