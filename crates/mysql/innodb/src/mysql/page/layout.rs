//! Where a row begins and ends, and where its fields are. A header grows downwards from the row's address.
//!
//! ```text
//! compact     lengths of variable fields  NULL bits  [version]  5 fixed bytes | data
//! redundant   the end of every field                 [version]  6 fixed bytes | data
//! ```
//!
//! The first fixed byte holds the row's marks. A compact row is read with the help of its index's description.

use std::ops::Range;

use crate::error::{Error, Result, fits};
use crate::mysql::log::{Column, Width};
use crate::page::Format;
use crate::page::bytes::{Page, before};

/// The mark of a row that has a version byte.
const HAS_VERSION: u8 = 0x40;
/// The kind of a compact row is in the low bits of the byte at this distance from its address.
pub(super) const KIND_DISTANCE: usize = 3;
pub(super) const KIND_MASK: u8 = 7;
const ORDINARY: u8 = 0;
const CHILD_POINTER: u8 = 1;
const CHILD_BYTES: usize = 4;
const SENTINEL_BYTES: usize = 8;
const NO_FIELD: Error = Error::Mismatch("a row does not have a field that the record changes");

/// The shape of the rows of one index.
pub(super) struct Layout {
    pub format: Format,
    /// In the order in which rows store them.
    pub columns: Vec<Column>,
    pub key_fields: usize,
}

/// A field of a row.
pub(super) struct Field {
    /// Its bytes in the page. A NULL has some only in a redundant row.
    pub bytes: Range<usize>,
    pub is_null: bool,
    /// In a redundant row, the offset of the byte whose top bit says that it is NULL.
    pub null_at: Option<usize>,
}

impl Layout {
    /// The bytes of the row at this address.
    pub fn extent(&self, page: &Page<'_>, row: usize) -> Result<Range<usize>> {
        if self.format == Format::Compact {
            return self.walk_compact(page, row, |_, _| {});
        }
        let header = RedundantHeader::read(page, row)?;
        let last = header.field(page, before(header.fields, 1)?)?;
        Ok(last.null_at.ok_or(NO_FIELD)?..last.bytes.end)
    }

    /// The field that updates name with this number.
    pub fn field(&self, page: &Page<'_>, row: usize, number: usize) -> Result<Field> {
        if self.format == Format::Compact {
            let mut found = None;
            let keep = |column: &Column, field: Field| {
                if column.number == number {
                    found = Some(field);
                }
            };
            self.walk_compact(page, row, keep)?;
            return found.ok_or(NO_FIELD);
        }
        let header = RedundantHeader::read(page, row)?;
        let mut stored = self.columns.iter().filter(|column| column.is_in(header.version));
        let place = match self.columns.is_empty() {
            true => Some(number),
            false => stored.position(|column| column.number == number),
        };
        header.field(page, place.filter(|place| *place < header.fields).ok_or(NO_FIELD)?)
    }

    /// Visits the fields that a compact row stores, and returns its extent.
    fn walk_compact(
        &self,
        page: &Page<'_>,
        row: usize,
        mut visit: impl FnMut(&Column, Field),
    ) -> Result<Range<usize>> {
        let (version, nulls_end) = version_of(page, row, Format::Compact)?;
        let (fields, child_bytes) = match page.byte(row - KIND_DISTANCE)? & KIND_MASK {
            ORDINARY => (usize::MAX, 0),
            CHILD_POINTER => (self.key_fields, CHILD_BYTES),
            _ => return Ok(nulls_end..row + SENTINEL_BYTES),
        };
        // A row above the leaves has room for the NULL bits of the fields that it leaves out, too.
        let stored = || self.columns.iter().filter(|column| column.is_in(version));
        let null_bytes = stored().filter(|column| column.is_nullable).count().div_ceil(8);
        let (mut start, mut end, mut nullable) = (before(nulls_end, null_bytes)?, row, 0);
        let mut length_byte = || {
            start = before(start, 1)?;
            page.byte(start).map(usize::from)
        };
        for column in stored().take(fields) {
            let is_null = column.is_nullable
                && page.byte(nulls_end - 1 - nullable / 8)? >> (nullable % 8) & 1 == 1;
            nullable += usize::from(column.is_nullable);
            let length = match column.width {
                _ if is_null => 0,
                Width::Fixed(length) => length,
                Width::Short => length_byte()?,
                // The second bit of two bytes says that the value continues on other pages.
                Width::Long => match length_byte()? {
                    high @ 0x80.. => (high & 0x3f) << 8 | length_byte()?,
                    length => length,
                },
            };
            visit(column, Field { bytes: end..end + length, is_null, null_at: None });
            end += length;
        }
        Ok(start..end + child_bytes)
    }
}

/// A row's version, and the offset at which the rest of its variable header ends.
fn version_of(page: &Page<'_>, row: usize, format: Format) -> Result<(u8, usize)> {
    let marks_at = before(row, format.fixed_bytes())?;
    if page.byte(marks_at)? & HAS_VERSION == 0 {
        return Ok((0, marks_at));
    }
    let version_at = before(marks_at, 1)?;
    Ok((page.byte(version_at)?, version_at))
}

struct RedundantHeader {
    row: usize,
    version: u8,
    fields: usize,
    /// The bytes that each field's end takes, and where the first one's are over.
    entry_bytes: usize,
    entries_end: usize,
}

impl RedundantHeader {
    fn read(page: &Page<'_>, row: usize) -> Result<RedundantHeader> {
        let (version, entries_end) = version_of(page, row, Format::Redundant)?;
        let packed = page.short(row - 4)?;
        let (fields, entry_bytes) = (packed >> 1 & 0x3ff, 2 - (packed & 1));
        Ok(RedundantHeader { row, version, fields, entry_bytes, entries_end })
    }

    /// The offset of a field's entry, and the end of the field.
    fn entry(&self, page: &Page<'_>, place: usize) -> Result<(usize, usize)> {
        let at = before(self.entries_end, (place + 1) * self.entry_bytes)?;
        let length = match self.entry_bytes {
            1 => usize::from(page.byte(at)? & 0x7f),
            _ => page.short(at)? & 0x3fff,
        };
        Ok((at, self.row + length))
    }

    fn field(&self, page: &Page<'_>, place: usize) -> Result<Field> {
        let (at, end) = self.entry(page, place)?;
        let start = if place == 0 { self.row } else { self.entry(page, place - 1)?.1 };
        fits(start <= end, "a field ends before it begins")?;
        Ok(Field { bytes: start..end, is_null: page.byte(at)? & 0x80 != 0, null_at: Some(at) })
    }
}
