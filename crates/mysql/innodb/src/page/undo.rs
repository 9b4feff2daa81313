//! Undo pages. Each record is framed by the offset of the next record and by its own.

use super::bytes::Page;
use super::{CONTENT_AT, TRAILER_AT, TYPE_AT};
use crate::error::{Result, fits};

pub(crate) const UNDO_TYPE: usize = 2;
pub(crate) const FREE_AT: usize = CONTENT_AT + 4;
pub(crate) const HEADER_END: usize = CONTENT_AT + 18;
/// The segment header that follows the page header survives initialization.
pub(crate) const SEGMENT_HEADER_END: usize = HEADER_END + 30;
/// A link to no page.
const NO_LINK: [u8; 6] = [0xff, 0xff, 0xff, 0xff, 0, 0];

pub(super) fn create(page: &mut Page<'_>) -> Result<()> {
    let first = (HEADER_END as u16).to_be_bytes();
    page.put_short(TYPE_AT, UNDO_TYPE)?;
    page.put(CONTENT_AT, &[&[0, 0][..], &first, &first, &NO_LINK, &NO_LINK].concat())?;
    page.fill(SEGMENT_HEADER_END, TRAILER_AT - SEGMENT_HEADER_END, &[0])
}

pub(crate) fn append(page: &mut Page<'_>, record: &[u8]) -> Result<()> {
    let start = page.short(FREE_AT)?;
    let end = start + record.len() + 4;
    fits(start >= HEADER_END && end <= TRAILER_AT, "the undo page has no room")?;
    page.put_short(start, end)?;
    page.put(start + 2, record)?;
    page.put_short(end - 2, start)?;
    page.put_short(FREE_AT, end)
}
