//! An index page: its header, and the header fields of its rows in either format.
//!
//! ```text
//! page   header  infimum  supremum  heap of rows ->      <- directory  trailer
//! row    variable header  fixed header | data            a row's address is that of its data
//! ```
//!
//! Rows form a list in key order, and removed rows form a free list.

use super::bytes::{Page, before};
use super::{CONTENT_AT, TRAILER_AT, TYPE_AT};
use crate::error::{Result, fits};

pub(crate) const SLOTS_AT: usize = CONTENT_AT;
pub(crate) const HEAP_TOP_AT: usize = CONTENT_AT + 2;
/// Rows in the heap, free ones included. The top bit marks a compact page.
pub(crate) const HEAP_ROWS_AT: usize = CONTENT_AT + 4;
pub(crate) const FREE_LIST_AT: usize = CONTENT_AT + 6;
pub(crate) const GARBAGE_AT: usize = CONTENT_AT + 8;
pub(crate) const LAST_INSERT_AT: usize = CONTENT_AT + 10;
pub(crate) const DIRECTION_AT: usize = CONTENT_AT + 13;
pub(crate) const STREAK_AT: usize = CONTENT_AT + 14;
pub(crate) const ROWS_AT: usize = CONTENT_AT + 16;
const LEVEL_AT: usize = CONTENT_AT + 26;
const HEAP_AT: usize = CONTENT_AT + 56;

pub(crate) const NO_DIRECTION: u8 = 5;
const COMPACT_BIT: usize = 0x8000;
const BTREE_TYPE: usize = 0x45bf;
const RTREE_TYPE: usize = 0x45be;
/// The root of a table that was altered instantly.
const INSTANT_TYPE: usize = 18;
/// The index in which a MySQL tablespace keeps the definitions of its tables.
const DICTIONARY_TYPE: usize = 0x45bd;
const DESCENDING: u8 = 1;
const ASCENDING: u8 = 2;
const DIRECTION_MASK: u8 = 7;

/// How rows are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `ROW_FORMAT=REDUNDANT`: absolute links, and the end of every field in the header.
    Redundant,
    /// `ROW_FORMAT=COMPACT` and `DYNAMIC`: relative links.
    Compact,
}

impl Format {
    /// Bytes of a row's fixed header.
    pub(crate) fn fixed_bytes(self) -> usize {
        if self == Format::Compact { 5 } else { 6 }
    }

    /// The addresses of the infimum and the supremum, and where other rows begin.
    fn landmarks(self) -> [usize; 3] {
        if self == Format::Compact { [99, 112, 120] } else { [101, 116, 125] }
    }

    /// The two rows of an empty page.
    fn sentinels(self) -> &'static [u8] {
        match self {
            Format::Compact => b"\x01\0\x02\0\x0dinfimum\0\x01\0\x0b\0\0supremum",
            Format::Redundant => b"\x08\x01\0\0\x03\0\x74infimum\0\x09\x01\0\x08\x03\0\0supremum\0",
        }
    }
}

/// A page that is known to be an index page of this format.
pub(crate) struct IndexPage<'a> {
    pub page: Page<'a>,
    pub format: Format,
}

impl<'a> IndexPage<'a> {
    /// Makes an empty page. Its level, index and segment headers stay.
    pub fn create(mut page: Page<'_>, format: Format) -> Result<()> {
        let [infimum, supremum, heap_top] = format.landmarks();
        page.put_short(TYPE_AT, BTREE_TYPE)?;
        page.fill(CONTENT_AT, LEVEL_AT - CONTENT_AT, &[0])?;
        page.fill(HEAP_AT, TRAILER_AT - HEAP_AT, &[0])?;
        page.put(HEAP_AT, format.sentinels())?;
        page.put(DIRECTION_AT, &[NO_DIRECTION])?;
        let heap_rows = if format == Format::Compact { COMPACT_BIT | 2 } else { 2 };
        let fields = [
            (SLOTS_AT, 2),
            (HEAP_TOP_AT, heap_top),
            (HEAP_ROWS_AT, heap_rows),
            (TRAILER_AT - 2, infimum),
            (TRAILER_AT - 4, supremum),
        ];
        fields.into_iter().try_for_each(|(at, value)| page.put_short(at, value))
    }

    pub fn open(page: Page<'a>, format: Format) -> Result<IndexPage<'a>> {
        let index = IndexPage::open_any(page)?;
        fits(index.format == format, "it has the other row format").map(|()| index)
    }

    /// Opens an index page of either format.
    pub fn open_any(page: Page<'a>) -> Result<IndexPage<'a>> {
        let kinds = [BTREE_TYPE, RTREE_TYPE, INSTANT_TYPE, DICTIONARY_TYPE];
        fits(kinds.contains(&page.short(TYPE_AT)?), "it is not an index page")?;
        let is_compact = page.short(HEAP_ROWS_AT)? & COMPACT_BIT != 0;
        Ok(IndexPage { page, format: if is_compact { Format::Compact } else { Format::Redundant } })
    }

    pub fn infimum(&self) -> usize {
        self.format.landmarks()[0]
    }

    pub fn supremum(&self) -> usize {
        self.format.landmarks()[1]
    }

    pub fn is_leaf(&self) -> Result<bool> {
        Ok(self.page.short(LEVEL_AT)? == 0)
    }

    pub fn is_spatial(&self) -> Result<bool> {
        Ok(self.page.short(TYPE_AT)? == RTREE_TYPE)
    }

    pub fn heap_rows(&self) -> Result<usize> {
        Ok(self.page.short(HEAP_ROWS_AT)? & !COMPACT_BIT)
    }

    /// The row at this distance from the infimum.
    pub fn row_at(&self, distance: usize) -> Result<usize> {
        let row = self.format.landmarks()[0] + distance;
        if distance > 0 {
            self.check_in_heap(before(row, self.format.fixed_bytes())?, row)?;
        }
        Ok(row)
    }

    /// Checks that `start..end` lies among the rows of users.
    pub fn check_in_heap(&self, start: usize, end: usize) -> Result<()> {
        let is_inside =
            start >= self.format.landmarks()[2] && end <= self.page.short(HEAP_TOP_AT)?;
        fits(is_inside, "a row lies outside the heap")
    }

    /// The row that `row` links to; zero at the end of a list.
    pub fn next(&self, row: usize) -> Result<usize> {
        let link = self.page.short(before(row, 2)?)?;
        Ok(if self.format == Format::Compact && link != 0 { (row + link) & 0xffff } else { link })
    }

    pub fn link(&mut self, row: usize, next: usize) -> Result<()> {
        let is_relative = self.format == Format::Compact && next != 0;
        let link = if is_relative { next.wrapping_sub(row) & 0xffff } else { next };
        self.page.put_short(before(row, 2)?, link)
    }

    /// The size of the directory group that ends with this row; zero if none does.
    pub fn group_size(&self, row: usize) -> Result<u8> {
        Ok(self.page.byte(before(row, self.format.fixed_bytes())?)? & 0x0f)
    }

    pub fn set_group_size(&mut self, row: usize, size: u8) -> Result<()> {
        self.page.put_bits(before(row, self.format.fixed_bytes())?, 0x0f, size)
    }

    pub fn heap_number(&self, row: usize) -> Result<usize> {
        Ok(self.page.short(before(row, self.format.fixed_bytes() - 1)?)? >> 3)
    }

    /// Takes space from the top of the heap; returns its start and its heap number.
    pub fn extend_heap(&mut self, length: usize) -> Result<(usize, usize)> {
        let (start, number) = (self.page.short(HEAP_TOP_AT)?, self.heap_rows()?);
        fits(start + length <= self.directory_start()?, "the index page has no room")?;
        self.page.put_short(HEAP_TOP_AT, start + length)?;
        self.page.add(HEAP_ROWS_AT, 1)?;
        Ok((start, number))
    }

    /// Tracks runs of ascending or descending inserts, by which the server chooses where to split a page.
    pub fn note_direction(&mut self, previous: usize, next: usize) -> Result<()> {
        if self.is_spatial()? {
            return Ok(());
        }
        let last = self.page.short(LAST_INSERT_AT)?;
        let direction = match self.page.byte(DIRECTION_AT)? & DIRECTION_MASK {
            was if last == previous && was != DESCENDING => ASCENDING,
            was if last == next && was != ASCENDING => DESCENDING,
            _ => NO_DIRECTION,
        };
        let streak = if direction == NO_DIRECTION { 0 } else { self.page.short(STREAK_AT)? + 1 };
        self.page.put_bits(DIRECTION_AT, DIRECTION_MASK, direction)?;
        self.page.put_short(STREAK_AT, streak & 0xffff)
    }

    /// The lengths of a redundant row's variable header and data.
    pub fn redundant_lengths(&self, row: usize) -> Result<(usize, usize)> {
        let packed = self.page.short(before(row, 4)?)?;
        let (fields, is_short) = (packed >> 1 & 0x3ff, packed & 1 == 1);
        let header = if is_short { fields } else { 2 * fields };
        let ends = self.page.get(before(row, header + self.format.fixed_bytes())?, header)?;
        Ok((header, redundant_data_bytes(ends, is_short)))
    }
}

/// The length of a redundant row's data: the end of its last field, which comes first in the header.
pub(crate) fn redundant_data_bytes(header: &[u8], is_short: bool) -> usize {
    match (header, is_short) {
        ([end, ..], true) => usize::from(end & 0x7f),
        ([high, low, ..], false) => usize::from(high & 0x3f) << 8 | usize::from(*low),
        _ => 0,
    }
}
