//! The log's variable-length numbers. The count of leading one bits in the first byte is the count of further bytes,
//! and each length continues where the one below it ends, so every number has exactly one encoding.

use crate::error::{Error, Result};

/// The lowest number of each length.
const LOWEST: [u64; 5] = [0, 0x80, 0x4080, 0x20_4080, 0x1020_4080];

/// Takes a number from the front of `bytes`.
#[inline]
pub(super) fn take(bytes: &mut &[u8]) -> Result<u32> {
    let cut_short = || Error::Malformed("a number is cut short");
    let (first, rest) = bytes.split_first().ok_or_else(cut_short)?;
    let more = first.leading_ones() as usize;
    let lowest = LOWEST.get(more).ok_or(Error::Malformed("a number has a reserved prefix"))?;
    let (digits, rest) = rest.split_at_checked(more).ok_or_else(cut_short)?;
    let top = u64::from(first & (0x7f >> more));
    let value = digits.iter().fold(top, |value, digit| value << 8 | u64::from(*digit));
    *bytes = rest;
    u32::try_from(lowest + value).map_err(|_| Error::Malformed("a number exceeds 32 bits"))
}

/// Appends a number.
pub(super) fn put(out: &mut Vec<u8>, value: u32) {
    let value = u64::from(value);
    let more = LOWEST.iter().rposition(|lowest| *lowest <= value).unwrap_or(0);
    let digits = (value - LOWEST[more]).to_be_bytes();
    out.push(digits[7 - more] | !(0xff >> more));
    out.extend_from_slice(&digits[8 - more..]);
}
