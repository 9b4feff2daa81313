//! Applies records to 16 KiB pages, with the same result as the server, byte for byte.
//!
//! ```text
//! 0 unused   4 page number   8 previous   12 next   16 LSN   24 type   34 tablespace   38 content ...
//! last 8 bytes: low half of the LSN, CRC-32C
//! ```
//!
//! Redo keeps the LSN in the header current. The trailer is set by [`seal`], when a page goes to a server.

pub(crate) mod bytes;
mod directory;
pub(crate) mod index;
mod rows;
pub(crate) mod undo;

use bytes::Page;
pub use index::Format;
use index::IndexPage;

use crate::error::{Error, Result, fits};
use crate::log::{Operation, PageId, Record, Records};

/// Size of a page.
pub const PAGE_BYTES: usize = 16_384;
/// The flags of a tablespace with 16 KiB pages and `full_crc32` checksums.
const PLAIN_FLAGS: u32 = 0x15;
/// The algorithm of `PAGE_COMPRESSED` tables. It affects only what the server writes, not redo or reads.
const COMPRESSION_FLAGS: u32 = 0xe0;

pub(crate) const NUMBER_AT: usize = 4;
const SIBLINGS_AT: usize = 8;
pub(crate) const LSN_AT: usize = 16;
pub(crate) const TYPE_AT: usize = 24;
pub(crate) const SPACE_AT: usize = 34;
pub(crate) const CONTENT_AT: usize = 38;
pub(crate) const TRAILER_AT: usize = PAGE_BYTES - 8;

/// Applies a mini-transaction's records for one page. A page that is free or was never used is empty.
///
/// # Errors
/// When one of its records is unknown or malformed, or does not fit the page.
pub fn apply(id: PageId, page: &mut Vec<u8>, records: &[u8], end_lsn: u64) -> Result<()> {
    for record in Records::new(records).for_page(id) {
        if let Record::Page(_, operation) = record? {
            change(id, page, operation)?;
        }
    }
    if page.is_empty() { Ok(()) } else { Page::new(page)?.put(LSN_AT, &end_lsn.to_be_bytes()) }
}

/// Whether these records leave nothing of the page's earlier content.
#[must_use]
pub fn replaces(id: PageId, records: &[u8]) -> bool {
    let operation = Records::new(records).for_page(id).find_map(|record| match record {
        Ok(Record::Page(_, operation)) => Some(operation),
        _ => None,
    });
    matches!(operation, Some(Operation::Free | Operation::Init))
}

fn change(id: PageId, content: &mut Vec<u8>, operation: Operation<'_>) -> Result<()> {
    if matches!(operation, Operation::Free | Operation::Init) {
        content.clear();
        content.resize(if operation == Operation::Init { PAGE_BYTES } else { 0 }, 0);
    }
    if operation == Operation::Free {
        return Ok(());
    }
    let mut page = Page::new(content)?;
    match operation {
        Operation::Free | Operation::Init => {
            page.put(NUMBER_AT, &id.page.to_be_bytes())?;
            page.put(SIBLINGS_AT, &[0xff; 8])?;
            page.put(SPACE_AT, &id.space.to_be_bytes())
        }
        Operation::Write { at, bytes } => page.put(at, bytes),
        Operation::Fill { at, length, pattern } => page.fill(at, length, pattern),
        Operation::Copy { at, length, from } => page.copy(from, at, length),
        Operation::InitIndex(format) => IndexPage::create(page, format),
        Operation::InitUndo => undo::create(&mut page),
        Operation::AppendUndo(record) => undo::append(&mut page, record),
        Operation::Insert(insert) => rows::insert(page, &insert),
        Operation::Delete { after, compact } => rows::delete(page, after, compact),
    }
}

pub(crate) fn word<const N: usize>(page: &[u8], at: usize) -> [u8; N] {
    page.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// The LSN in a page's header.
#[must_use]
pub fn lsn(page: &[u8]) -> u64 {
    u64::from_be_bytes(word(page, LSN_AT))
}

/// The tablespace and number in a page's header.
#[must_use]
pub fn identity(page: &[u8]) -> PageId {
    let [space, page] = [SPACE_AT, NUMBER_AT].map(|at| u32::from_be_bytes(word(page, at)));
    PageId { space, page }
}

/// Whether all bytes are zero, as in a page that was never written.
#[must_use]
pub fn is_blank(page: &[u8]) -> bool {
    static BLANK: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
    page.chunks(PAGE_BYTES).all(|chunk| chunk == &BLANK[..chunk.len()])
}

/// Whether this is a whole, uncompressed page with the right checksum.
#[must_use]
pub fn is_sealed(page: &[u8]) -> bool {
    page.len() == PAGE_BYTES
        && crc32c::crc32c(&page[..PAGE_BYTES - 4]).to_be_bytes() == word(page, PAGE_BYTES - 4)
}

/// Whether the server compressed this page while writing it.
#[must_use]
pub fn is_compressed(page: &[u8]) -> bool {
    page.get(TYPE_AT).is_some_and(|high| high & 0x80 != 0)
}

/// Sets the trailer of a page from storage.
///
/// # Errors
/// When it is not the page `id`.
pub fn seal(id: PageId, page: &mut [u8]) -> Result<()> {
    fits(page.len() == PAGE_BYTES && identity(page) == id, "it is another page")?;
    page.copy_within(LSN_AT + 4..LSN_AT + 8, TRAILER_AT);
    let (body, checksum) = page.split_at_mut(PAGE_BYTES - 4);
    checksum.copy_from_slice(&crc32c::crc32c(body).to_be_bytes());
    Ok(())
}

/// The size of a tablespace in pages, from its first page.
///
/// # Errors
/// When the tablespace's format is not supported.
pub fn space_pages(first_page: &[u8]) -> Result<u32> {
    let [pages, flags] = [8, 16].map(|at| u32::from_be_bytes(word(first_page, CONTENT_AT + at)));
    if flags & !COMPRESSION_FLAGS == PLAIN_FLAGS {
        return Ok(pages);
    }
    Err(Error::Unsupported(format!(
        "a tablespace with flags {flags:#x} (ROW_FORMAT=COMPRESSED, another page size or another \
         checksum algorithm)"
    )))
}
