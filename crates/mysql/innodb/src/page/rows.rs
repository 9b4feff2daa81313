//! Inserts and deletes rows. The log holds only the row; links, counters, free space and the directory follow from it.

use super::bytes::{Page, before};
use super::index::{
    FREE_LIST_AT, Format, GARBAGE_AT, HEAP_ROWS_AT, HEAP_TOP_AT, IndexPage, LAST_INSERT_AT,
    ROWS_AT, redundant_data_bytes,
};
use crate::error::{Error, Result, fits};
use crate::log::{Insert, Shape};

/// Kinds of compact rows, beside the ordinary 0.
const CHILD_POINTER: usize = 1;
const INSTANT: usize = 4;

/// A row that has no place yet.
struct NewRow {
    /// The variable header, room for the fixed one, and the data.
    bytes: Vec<u8>,
    /// Where its data begins.
    origin: usize,
}

pub(super) fn insert(page: Page<'_>, insert: &Insert<'_>) -> Result<()> {
    let format = match insert.shape {
        Shape::Redundant { .. } => Format::Redundant,
        Shape::Compact { .. } => Format::Compact,
    };
    let mut index = IndexPage::open(page, format)?;
    let previous = index.row_at(insert.after)?;
    let next = index.next(previous)?;
    let group = index.group_of(next)?;
    let new = index.assemble(insert, previous)?;
    let (start, heap_number) = match insert.reuses {
        true => index.reuse(&new, insert.shape)?,
        false => index.extend_heap(new.bytes.len())?,
    };
    let row = start + new.origin;
    index.page.put(start, &new.bytes)?;
    index.write_fixed_header(row, insert, heap_number)?;
    index.enlist(row, previous, next, group)
}

pub(super) fn delete(page: Page<'_>, after: usize, compact: Option<(usize, usize)>) -> Result<()> {
    let format = if compact.is_some() { Format::Compact } else { Format::Redundant };
    let mut index = IndexPage::open(page, format)?;
    let previous = index.row_at(after)?;
    let row = index.next(previous)?;
    let (header, data) = compact.map_or_else(|| index.redundant_lengths(row), Ok)?;
    let (start, end) = (before(row, header + format.fixed_bytes())?, row + data);
    index.check_in_heap(start, end)?;
    let group = index.leave(row, previous)?;
    index.link(previous, index.next(row)?)?;
    index.release(start, row, end)?;
    index.page.put_short(LAST_INSERT_AT, 0)?;
    index.page.add(ROWS_AT, -1)?;
    index.refill(group)
}

impl IndexPage<'_> {
    /// Joins the logged bytes with those that the row shares with the previous one.
    fn assemble(&self, insert: &Insert<'_>, previous: usize) -> Result<NewRow> {
        let fixed = self.format.fixed_bytes();
        let literal_header = match insert.shape {
            Shape::Compact { literal_header, .. } => literal_header,
            Shape::Redundant { fields, is_short } => {
                before(fields << usize::from(!is_short), insert.shared_header)?
            }
        };
        let literal = insert.literal.split_at_checked(literal_header);
        let (header, data) = literal.ok_or(Error::Malformed("a row's header is cut short"))?;
        let shared_at = before(previous, fixed + insert.shared_header)?;
        let shared_header = self.page.get(shared_at, insert.shared_header)?;
        let shared_data = self.page.get(previous, insert.shared_data)?;
        let bytes = [header, shared_header, &[0; 6][..fixed], shared_data, data].concat();
        let origin = header.len() + shared_header.len() + fixed;
        if let Shape::Redundant { is_short, .. } = insert.shape {
            let described = redundant_data_bytes(&bytes, is_short);
            fits(described == bytes.len() - origin, "a row's length contradicts its header")?;
        }
        Ok(NewRow { bytes, origin })
    }

    /// Takes the space of the first free row; returns its start and its heap number.
    fn reuse(&mut self, new: &NewRow, shape: Shape) -> Result<(usize, usize)> {
        let free = self.page.short(FREE_LIST_AT)?;
        let start = match shape {
            Shape::Compact { shift, .. } => before(free.saturating_add_signed(shift), new.origin)?,
            Shape::Redundant { .. } => {
                before(free, self.redundant_lengths(free)?.0 + self.format.fixed_bytes())?
            }
        };
        self.check_in_heap(start, start + new.bytes.len())?;
        self.page.put_short(FREE_LIST_AT, self.next(free)?)?;
        self.page.add(GARBAGE_AT, -new.bytes.len().cast_signed())?;
        Ok((start, self.heap_number(free)?))
    }

    fn write_fixed_header(&mut self, row: usize, insert: &Insert<'_>, number: usize) -> Result<()> {
        let at = row - self.format.fixed_bytes();
        self.page.put(at, &[insert.marks << 4])?;
        match insert.shape {
            Shape::Compact { is_instant, .. } => {
                let on_leaf = if is_instant { INSTANT } else { 0 };
                let kind = if self.is_leaf()? { on_leaf } else { CHILD_POINTER };
                self.page.put_short(at + 1, number << 3 | kind)
            }
            Shape::Redundant { fields, is_short } => {
                fits(fields < 1 << 10, "a row has too many fields")?;
                let packed = number << 11 | fields << 1 | usize::from(is_short);
                self.page.put(at + 1, &(packed as u32).to_be_bytes()[1..])
            }
        }
    }

    /// Frees and wipes the row in `start..end`. The topmost row goes back to the heap, any other to the free list.
    fn release(&mut self, start: usize, row: usize, end: usize) -> Result<()> {
        if self.heap_number(row)? + 1 == self.heap_rows()? {
            let slack = before(self.page.short(HEAP_TOP_AT)?, end)?;
            self.page.add(GARBAGE_AT, -slack.cast_signed())?;
            self.page.put_short(HEAP_TOP_AT, start)?;
            self.page.add(HEAP_ROWS_AT, -1)?;
            return self.page.fill(start, end - start, &[0]);
        }
        self.link(row, self.page.short(FREE_LIST_AT)?)?;
        self.page.put_short(FREE_LIST_AT, row)?;
        self.page.add(GARBAGE_AT, (end - start).cast_signed())?;
        self.page.fill(row, end - row, &[0])
    }
}
