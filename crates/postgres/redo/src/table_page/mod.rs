//! What a table's page holds that no record says: command IDs and hint bits. The daemon puts both on pages that it
//! fetches from storage.
//!
//! Reading order: here (recognizing a table's page), `command_ids`, `hints`.

mod command_ids;
mod hints;
#[cfg(test)]
mod tests;

pub use command_ids::{Author, SAVED_BYTES_MAX};
pub use hints::Outcome;

use crate::page::{LP_NORMAL, PAGE_SIZE, Page, aligned};
use crate::tuple::{HEAP_HEADER, HEAP_ITEMS_MAX, bits};

/// `HEAP_NATTS_MASK`, of `t_infomask2`.
const COLUMNS: u16 = 0x07ff;
/// `HEAP_HASNULL` and `HEAP_HASOID_OLD`.
const HAS_NULL: u16 = 0x0001;
const HAS_OID: u16 = 0x0008;
/// Where a tuple's header has its command ID and its `t_infomask`.
const COMMAND_AT: usize = 8;
const INFOMASK_AT: usize = 20;

/// A page in which every stored item is a well-formed heap tuple (rule X21).
#[derive(Debug)]
pub struct TablePage<'a> {
    page: Page<'a>,
    tuples: Vec<Header>,
}

/// A copy of a tuple's header.
#[derive(Clone, Copy, Debug)]
struct Header {
    /// Its line pointer's number.
    number: u16,
    /// Where it lies in the page.
    at: usize,
    xmin: u32,
    xmax: u32,
    command: u32,
    /// `t_ctid`: block and line pointer.
    next: (u32, u16),
    infomask: u16,
}

impl<'a> TablePage<'a> {
    /// `None` for an index's page, an empty one, and one in another access method's own format.
    #[must_use]
    pub fn of(bytes: &'a mut [u8]) -> Option<TablePage<'a>> {
        let page = Page::of(bytes).ok()?;
        if page.check().is_err()
            || page.special() != PAGE_SIZE
            || page.item_count() > HEAP_ITEMS_MAX
        {
            return None;
        }
        let mut tuples = Vec::with_capacity(usize::from(page.item_count()));
        for number in 1..=page.item_count() {
            let line = page.line(number).ok()?;
            if line.flags != LP_NORMAL {
                continue;
            }
            if line.offset < page.upper() || line.offset != aligned(line.offset) {
                return None;
            }
            let tuple = page.get(line.offset, line.length).ok()?;
            tuples.push(Header::read(number, line.offset, tuple)?);
        }
        Some(TablePage { page, tuples })
    }

    fn set_infomask(&mut self, index: usize, infomask: u16) {
        let tuple = &mut self.tuples[index];
        tuple.infomask = infomask;
        self.page.bytes_mut()[tuple.at + INFOMASK_AT..][..2]
            .copy_from_slice(&infomask.to_le_bytes());
    }

    fn set_command(&mut self, index: usize, command: u32) {
        let tuple = &mut self.tuples[index];
        tuple.command = command;
        self.page.bytes_mut()[tuple.at + COMMAND_AT..][..4].copy_from_slice(&command.to_le_bytes());
    }
}

impl Header {
    /// `None` unless the data begins exactly where the header's own fields say that it must.
    fn read(number: u16, at: usize, tuple: &[u8]) -> Option<Header> {
        let header: &[u8; HEAP_HEADER] = tuple.first_chunk()?;
        let half = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
        let word = |at: usize| u32::from(half(at)) | u32::from(half(at + 2)) << 16;
        let (columns, infomask) = (usize::from(half(18) & COLUMNS), half(INFOMASK_AT));
        let nulls = if infomask & HAS_NULL == 0 { 0 } else { columns.div_ceil(8) };
        let oid = if infomask & HAS_OID == 0 { 0 } else { 4 };
        let data_at = usize::from(header[HEAP_HEADER - 1]);
        (data_at == aligned(HEAP_HEADER + nulls + oid) && data_at <= tuple.len()).then(|| Header {
            number,
            at,
            xmin: word(0),
            xmax: word(4),
            command: word(COMMAND_AT),
            next: (u32::from(half(12)) << 16 | u32::from(half(14)), half(16)),
            infomask,
        })
    }

    /// Whether `xmax` deletes or updates the tuple, unless it turns out to have aborted.
    fn has_deleter(&self) -> bool {
        self.infomask & bits::XMAX_INVALID == 0 && !bits::is_locked_only(self.infomask)
    }

    fn has_multixact(&self) -> bool {
        self.infomask & bits::XMAX_IS_MULTI != 0
    }
}
