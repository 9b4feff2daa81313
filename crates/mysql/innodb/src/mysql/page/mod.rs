//! Applies MySQL's records to 16 KiB pages, with the same result as the server.
//!
//! ```text
//! 0 checksum   4 page number   8 previous   12 next   16 LSN   24 type   34 tablespace   38 content ...
//! last 8 bytes: checksum, low half of the LSN
//! ```
//!
//! The log does not say when a page is freed, so storage keeps a page until its tablespace is deleted.
//!
//! Reading order: `layout` (where a row's fields are), `rows` (inserts and deletes), `updates`, `undo`.

mod layout;
mod rows;
mod undo;
mod updates;

use super::log::{Operation, Record, Records};
use crate::error::{Error, Result, fits};
use crate::log::PageId;
use crate::page::bytes::Page;
use crate::page::index::IndexPage;
use crate::page::{
    CONTENT_AT, LSN_AT, NUMBER_AT, PAGE_BYTES, SPACE_AT, TRAILER_AT, TYPE_AT, identity, word,
};
use rows::Rows;

/// Offsets in an index page.
pub(super) const INDEX_ID_AT: usize = CONTENT_AT + 28;
pub(super) const LEAF_SEGMENT_AT: usize = CONTENT_AT + 36;
/// Offsets in a tablespace's first page.
const SIZE_AT: usize = CONTENT_AT + 8;
const FLAGS_AT: usize = CONTENT_AT + 16;
/// The size of a new tablespace. The server opens no smaller one.
const FILE_PAGES_MIN: u32 = 7;
/// The flags for the newer row formats, for a tablespace of several tables, and for a copy of the dictionary in it.
const HARMLESS_FLAGS: u32 = 1 | 1 << 5 | 1 << 11 | 1 << 14;
/// The checksum leaves out a field after the type, and the tablespace.
const UNCHECKED_AT: usize = TYPE_AT + 2;
const BITMAP_TYPE: usize = 5;
const BITMAP_AT: usize = CONTENT_AT + 56;
/// Every so many pages, one describes the extents up to the next.
const DESCRIBED_PAGES: u32 = PAGE_BYTES as u32;

/// Applies a mini-transaction's records for one page. A page that was never used is empty.
///
/// # Errors
/// When one of the records is unknown or malformed, or does not fit the page.
pub fn apply(id: PageId, page: &mut Vec<u8>, records: &[u8], end_lsn: u64) -> Result<()> {
    for record in Records::new(records) {
        match record? {
            Record::Page(changed, operation) if changed == id => change(id, page, operation)?,
            _ => {}
        }
    }
    Page::new(page)?.put(LSN_AT, &end_lsn.to_be_bytes())
}

/// Whether these records leave nothing of the page's earlier content.
#[must_use]
pub fn replaces(id: PageId, records: &[u8]) -> bool {
    let first = Records::new(records).find_map(|record| match record {
        Ok(Record::Page(changed, operation)) if changed == id => Some(operation),
        _ => None,
    });
    first == Some(Operation::Init)
}

fn change(id: PageId, content: &mut Vec<u8>, operation: Operation<'_>) -> Result<()> {
    if operation == Operation::Init {
        content.clear();
        content.resize(PAGE_BYTES, 0);
    }
    let mut page = Page::new(content)?;
    match operation {
        Operation::Init => {
            page.put(NUMBER_AT, &id.page.to_be_bytes())?;
            page.put(SPACE_AT, &id.space.to_be_bytes())
        }
        Operation::Number { at, width, value } => page.put(at, &value.to_be_bytes()[8 - width..]),
        Operation::Write(at, bytes) => page.put(at, bytes),
        Operation::InitBitmap => {
            page.put_short(TYPE_AT, BITMAP_TYPE)?;
            page.fill(BITMAP_AT, PAGE_BYTES / 2, &[0])
        }
        Operation::InitIndex(format, kind) => {
            IndexPage::create(page.reborrow(), format)?;
            page.put_short(TYPE_AT, kind.into())
        }
        Operation::Insert(index, after, row) => {
            Rows::open(page, &index)?.insert(after, row).map(drop)
        }
        Operation::Fill(index, rows) => Rows::open(page, &index)?.fill(rows),
        Operation::Delete(index, row) => Rows::open(page, &index)?.delete(row),
        Operation::DeleteBefore(index, row) => Rows::open(page, &index)?.delete_before(row),
        Operation::DeleteFrom(index, row) => Rows::open(page, &index)?.delete_from(row),
        Operation::Reorganize(index) => Rows::open(page, &index)?.reorganize(),
        Operation::MarkDeleted { row, is_deleted, stamp } => {
            updates::mark_deleted(page, row, is_deleted, stamp)
        }
        Operation::MarkLowest(row) => updates::mark_lowest(page, row),
        Operation::Update(index, update) => Rows::open(page, &index)?.update(update),
        Operation::InitUndo(kind) => undo::create(&mut page, kind as usize),
        Operation::AppendUndo(record) => crate::page::undo::append(&mut page, record),
        Operation::EraseUndo => undo::erase_end(&mut page),
        Operation::BeginUndo(transaction) => undo::begin_log(&mut page, transaction),
        Operation::ReuseUndo(transaction) => undo::reuse_log(&mut page, transaction),
    }
}

/// What a page holds, as far as a build without redo may have made it.
pub(super) enum Content {
    /// Rows of the index with this id.
    Btree(u64),
    LargeObject,
    Other,
}

pub(super) fn content(page: &[u8]) -> Content {
    match u16::from_be_bytes(word(page, TYPE_AT)) {
        0x45bf => Content::Btree(u64::from_be_bytes(word(page, INDEX_ID_AT))),
        10 | 22..=24 => Content::LargeObject,
        _ => Content::Other,
    }
}

fn checksum(page: &[u8]) -> [u8; 4] {
    let [header, content] = [NUMBER_AT..UNCHECKED_AT, CONTENT_AT..TRAILER_AT];
    (crc32c::crc32c(&page[header]) ^ crc32c::crc32c(&page[content])).to_be_bytes()
}

/// Whether this is a whole, uncompressed page with the right checksum.
#[must_use]
pub fn is_sealed(page: &[u8]) -> bool {
    page.len() == PAGE_BYTES && checksum(page) == word(page, 0)
}

/// Sets the checksum and the trailer of a page from storage.
///
/// # Errors
/// When it is not the page `id`.
pub fn seal(id: PageId, page: &mut [u8]) -> Result<()> {
    fits(page.len() == PAGE_BYTES && identity(page) == id, "it is another page")?;
    let checksum = checksum(page);
    page[..4].copy_from_slice(&checksum);
    page[TRAILER_AT..][..4].copy_from_slice(&checksum);
    page.copy_within(LSN_AT + 4..LSN_AT + 8, TRAILER_AT + 4);
    Ok(())
}

/// The first offset at which two whole pages differ, apart from their LSNs and checksums. The server also advances the
/// LSN of a page that a mini-transaction has only locked.
#[must_use]
pub fn difference(one: &[u8], other: &[u8]) -> Option<usize> {
    let mut parts = [NUMBER_AT..LSN_AT, TYPE_AT..TRAILER_AT].into_iter();
    let mut part = parts.find(|part| one.get(part.clone()) != other.get(part.clone()))?;
    part.find(|at| one.get(*at) != other.get(*at))
}

/// The page that says whether this one is in use.
#[must_use]
pub fn descriptor_of(id: PageId) -> PageId {
    PageId { page: id.page - id.page % DESCRIBED_PAGES, ..id }
}

/// Whether a page is free, given the content of its [`descriptor_of`].
#[must_use]
pub fn is_free(id: PageId, descriptor: &[u8]) -> bool {
    // An extent has 64 pages. Its entry ends with two bits for each, of which the lower says that the page is free.
    const ENTRIES_AT: usize = CONTENT_AT + 112;
    const ENTRY_BYTES: usize = 40;
    const BITS_AT: usize = 24;
    let (extent, page) = ((id.page % DESCRIBED_PAGES) as usize / 64, id.page as usize % 64);
    let bits = descriptor.get(ENTRIES_AT + extent * ENTRY_BYTES + BITS_AT + page / 4);
    bits.is_some_and(|bits| bits >> (2 * (page % 4)) & 1 == 1)
}

pub(super) fn check_space_flags(flags: u32) -> Result<()> {
    let feature = match (flags & !HARMLESS_FLAGS).trailing_zeros() {
        32 => return Ok(()),
        1..=4 => "compressed tables",
        6..=9 => "another page size",
        10 => "a file outside the data directory",
        13 => "InnoDB's encryption",
        _ => "an unknown feature",
    };
    Err(Error::Unsupported(format!("a tablespace with {feature} (flags {flags:#x})")))
}

/// The pages that a tablespace's file must have, from its first page. That states no size while it is being created.
///
/// # Errors
/// When the tablespace's format is not supported.
pub fn file_pages(first_page: &[u8]) -> Result<u32> {
    let [pages, flags] = [SIZE_AT, FLAGS_AT].map(|at| u32::from_be_bytes(word(first_page, at)));
    check_space_flags(flags).map(|()| pages.max(FILE_PAGES_MIN))
}
