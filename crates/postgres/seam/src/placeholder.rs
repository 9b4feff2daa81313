//! The page that takes the place of one which storage cannot build (rule H18).
//!
//! Its header is invalid, so PostgreSQL refuses it as it refuses any corrupt page, with the relation's file and the
//! block. The reason follows as text, for whoever looks at the file.

use crate::BLOCK_BYTES;

const BLOCK: usize = BLOCK_BYTES as usize;
/// `pd_flags`, `pd_lower`, `pd_upper` and `pd_special`. `pd_upper` is not zero, or the page would count as new.
const INVALID: std::ops::Range<usize> = 10..18;
const TEXT_AT: usize = 24;
const TEXT: &[u8] = b"Sixfold cannot build this page: ";

/// A placeholder with this LSN, and without a checksum.
#[must_use]
pub fn page(lsn: u64, reason: &str) -> [u8; BLOCK] {
    let mut page = [0; BLOCK];
    // The upper half comes first.
    page[..8].copy_from_slice(&lsn.rotate_left(32).to_le_bytes());
    page[INVALID].fill(0xff);
    let text = TEXT.iter().chain(reason.as_bytes());
    page[TEXT_AT..].iter_mut().zip(text).for_each(|(place, byte)| *place = *byte);
    page
}

/// Whether this is one. No valid page is, whatever it contains.
#[must_use]
pub fn is_one(page: &[u8; BLOCK]) -> bool {
    page[INVALID].iter().all(|byte| *byte == 0xff) && page[TEXT_AT..].starts_with(TEXT)
}
