//! Inserts and deletes rows. Unlike MariaDB's, these records do not say where a new row goes or how long an old one is,
//! and a removed row keeps its bytes.

use std::ops::Range;

use super::layout::{KIND_DISTANCE, KIND_MASK, Layout};
use crate::error::{Result, fits};
use crate::mysql::log::{Index, NewRow, NewRows};
use crate::page::bytes::{Page, before};
use crate::page::index::{
    DIRECTION_AT, FREE_LIST_AT, GARBAGE_AT, IndexPage, LAST_INSERT_AT, NO_DIRECTION, ROWS_AT,
    STREAK_AT,
};
use crate::page::{Format, PAGE_BYTES, TYPE_AT};

/// A leaf of a secondary index stores the highest transaction that has changed it.
const LAST_TRANSACTION_AT: usize = ROWS_AT + 2;
const MARKS_MASK: u8 = 0xf0;

/// An index page, with the shape of its rows.
pub(super) struct Rows<'a> {
    pub index: IndexPage<'a>,
    pub layout: Layout,
}

impl<'a> Rows<'a> {
    pub fn open(page: Page<'a>, described: &Index<'_>) -> Result<Rows<'a>> {
        let Index { format, key_fields, .. } = *described;
        let layout = Layout { format, columns: described.columns()?, key_fields };
        Ok(Rows { index: IndexPage::open(page, format)?, layout })
    }

    /// The bytes of a row that is neither the infimum nor the supremum.
    pub fn extent(&self, row: usize) -> Result<Range<usize>> {
        let extent = self.layout.extent(&self.index.page, row)?;
        self.index.check_in_heap(extent.start, extent.end).map(|()| extent)
    }

    /// Returns the new row's address.
    pub fn insert(&mut self, previous: usize, new: NewRow<'_>) -> Result<usize> {
        let (page, fixed) = (&self.index.page, self.layout.format.fixed_bytes());
        let model = match previous == self.index.infimum() {
            true => self.layout.extent(page, previous)?,
            false => self.extent(previous)?,
        };
        let (marks_and_kind, origin, shared) = match new.shape {
            Some(shape) => shape,
            None => {
                let marks = page.byte(previous - fixed)? & MARKS_MASK;
                let kind = page.byte(previous - KIND_DISTANCE)? & KIND_MASK;
                (marks | kind, previous - model.start, before(model.len(), new.literal.len())?)
            }
        };
        let mut bytes = [page.get(model.start, shared)?, new.literal].concat();
        fits((fixed..=bytes.len()).contains(&origin), "a row is shorter than its header")?;
        bytes[origin - fixed] = marks_and_kind & MARKS_MASK;
        if self.layout.format == Format::Compact {
            bytes[origin - KIND_DISTANCE] = marks_and_kind & KIND_MASK;
        }
        self.place(previous, &bytes, origin)
    }

    /// Stores a whole row whose data begins at `origin`, and returns its address.
    fn place(&mut self, previous: usize, bytes: &[u8], origin: usize) -> Result<usize> {
        let next = self.index.next(previous)?;
        let group = self.index.group_of(next)?;
        let (start, heap_number) = self.allocate(bytes.len())?;
        let row = start + origin;
        self.index.page.put(start, bytes)?;
        self.index.set_group_size(row, 0)?;
        let number_at = row + 1 - self.layout.format.fixed_bytes();
        self.index
            .page
            .put_short(number_at, heap_number << 3 | self.index.page.short(number_at)? & 7)?;
        // Later records will need the description to be right about this row.
        let is_as_described = self.extent(row)? == (start..start + bytes.len());
        fits(is_as_described, "a row's length contradicts the description of its index")?;
        self.index.enlist(row, previous, next, group).map(|()| row)
    }

    /// Takes the first free row's space if that is enough, or else new space. Returns its start and its heap number.
    fn allocate(&mut self, length: usize) -> Result<(usize, usize)> {
        let free = self.index.page.short(FREE_LIST_AT)?;
        match (free != 0).then(|| self.extent(free)).transpose()? {
            Some(space) if space.len() >= length => {
                self.index.page.put_short(FREE_LIST_AT, self.index.next(free)?)?;
                self.index.page.add(GARBAGE_AT, -length.cast_signed())?;
                Ok((space.start, self.index.heap_number(free)?))
            }
            _ => self.index.extend_heap(length),
        }
    }

    pub fn fill(&mut self, mut rows: NewRows<'_>) -> Result<()> {
        fits(self.index.page.short(ROWS_AT)? == 0, "the page that gets a list of rows has some")?;
        rows.try_fold(self.index.infimum(), |previous, row| self.insert(previous, row?))?;
        self.index.page.put_short(LAST_INSERT_AT, 0)?;
        self.index.page.put(DIRECTION_AT, &[NO_DIRECTION])?;
        self.index.page.put_short(STREAK_AT, 0)
    }

    pub fn delete(&mut self, row: usize) -> Result<()> {
        let (length, previous) = (self.extent(row)?.len(), self.index.previous(row)?);
        let group = self.index.leave(row, previous)?;
        self.index.link(previous, self.index.next(row)?)?;
        self.release(row, row, 1, length)?;
        self.index.refill(group)
    }

    pub fn delete_before(&mut self, row: usize) -> Result<()> {
        // Each turn lowers the count of rows, which cannot go below zero.
        loop {
            match self.index.next(self.index.infimum())? {
                first if first == row => return Ok(()),
                first => self.delete(first)?,
            }
        }
    }

    pub fn delete_from(&mut self, first: usize) -> Result<()> {
        let rows = self.list_from(first)?;
        let Some((last, _)) = rows.last() else { return Ok(()) };
        self.index.end_before(first)?;
        self.release(first, *last, rows.len(), rows.iter().map(|(_, extent)| extent.len()).sum())
    }

    /// Puts a chain of rows at the front of the free list.
    fn release(&mut self, first: usize, last: usize, rows: usize, bytes: usize) -> Result<()> {
        self.index.link(last, self.index.page.short(FREE_LIST_AT)?)?;
        self.index.page.put_short(FREE_LIST_AT, first)?;
        self.index.page.add(GARBAGE_AT, bytes.cast_signed())?;
        self.index.page.put_short(LAST_INSERT_AT, 0)?;
        self.index.page.add(ROWS_AT, -rows.cast_signed())
    }

    /// The address and the extent of this row, and of all after it.
    fn list_from(&self, mut row: usize) -> Result<Vec<(usize, Range<usize>)>> {
        let (mut rows, limit) = (Vec::new(), self.index.heap_rows()?);
        while row != self.index.supremum() {
            fits(rows.len() < limit, "the list of rows does not end")?;
            rows.push((row, self.extent(row)?));
            row = self.index.next(row)?;
        }
        Ok(rows)
    }

    pub fn reorganize(&mut self) -> Result<()> {
        let rows = self.list_from(self.index.next(self.index.infimum())?)?;
        let old = self.index.page.get(0, PAGE_BYTES)?.to_vec();
        IndexPage::create(self.index.page.reborrow(), self.layout.format)?;
        self.index.page.put(TYPE_AT, &old[TYPE_AT..][..2])?;
        if self.index.is_leaf()? {
            self.index.page.put(LAST_TRANSACTION_AT, &old[LAST_TRANSACTION_AT..][..8])?;
        }
        let mut previous = self.index.infimum();
        for (row, extent) in rows {
            let bytes = old.get(extent.clone()).unwrap_or_default();
            fits(!bytes.is_empty(), "a row lies outside the page")?;
            previous = self.place(previous, bytes, row - extent.start)?;
        }
        Ok(())
    }
}
