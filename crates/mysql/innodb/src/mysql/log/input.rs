//! Reads the numbers and byte strings of which records are made. All are big-endian.
//!
//! A *number* takes one to five bytes for 32 bits. The count of leading one bits in its first byte says how many, and
//! three forms abbreviate values just below 2^32, such as the ids of undo tablespaces.

use crate::error::{Error, Result};

/// More bytes may complete the record.
pub(super) const CUT_SHORT: Error = Error::Malformed("a record is cut short");
/// In a long number, this byte comes before two halves.
const TWO_HALVES: u8 = 0xff;

/// The bytes that are still to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    #[inline]
    pub fn bytes(&mut self, length: usize) -> Result<&'a [u8]> {
        self.0.split_off(..length).ok_or(CUT_SHORT)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk().ok_or(CUT_SHORT)?;
        self.0 = rest;
        Ok(*array)
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    #[inline]
    pub fn short(&mut self) -> Result<usize> {
        self.array().map(u16::from_be_bytes).map(usize::from)
    }

    /// A byte string after its 16-bit length.
    #[inline]
    pub fn counted(&mut self) -> Result<&'a [u8]> {
        let length = self.short()?;
        self.bytes(length)
    }

    #[inline]
    pub fn number(&mut self) -> Result<u32> {
        let first = self.byte()?;
        let (following, start) = match first.leading_ones() {
            0 => return Ok(first.into()),
            ones @ 1..=3 => (ones as usize, u32::from(first & (0x7f >> ones))),
            4 => (4, 0),
            5 => (1, u32::MAX << 2 | u32::from(first)),
            6 => (2, u32::MAX << 1 | u32::from(first)),
            _ => (3, u32::MAX),
        };
        Ok(self.bytes(following)?.iter().fold(start, |value, byte| value << 8 | u32::from(*byte)))
    }

    #[inline]
    pub fn size(&mut self) -> Result<usize> {
        self.number().map(|number| number as usize)
    }

    /// 64 bits, as a number for the high half and four bytes for the low one.
    #[inline]
    pub fn wide(&mut self) -> Result<u64> {
        let high = self.number()?;
        Ok(u64::from(high) << 32 | u64::from(u32::from_be_bytes(self.array()?)))
    }

    /// 64 bits, as one number if the high half is zero.
    #[inline]
    pub fn long(&mut self) -> Result<u64> {
        let Some(halves) = self.0.strip_prefix(&[TWO_HALVES]) else {
            return self.number().map(u64::from);
        };
        self.0 = halves;
        let high = self.number()?;
        Ok(u64::from(high) << 32 | u64::from(self.number()?))
    }

    /// The bytes that `read` consumes.
    #[inline]
    pub fn span(&mut self, read: impl FnOnce(&mut Self) -> Result<()>) -> Result<&'a [u8]> {
        let before = self.0;
        read(self).map(|()| &before[..before.len() - self.0.len()])
    }
}

/// Appends a number, without the abbreviations.
fn put_number(out: &mut Vec<u8>, value: u32) {
    let bytes = value.to_be_bytes();
    match (0..4).find(|following| value >> (7 + 7 * following) == 0) {
        Some(following) => {
            out.push(!(0xff >> following) | bytes[3 - following]);
            out.extend(&bytes[4 - following..]);
        }
        None => {
            out.push(0xf0);
            out.extend(bytes);
        }
    }
}

/// Appends a long number.
pub(in crate::mysql) fn put_long(out: &mut Vec<u8>, value: u64) {
    if value >> 32 != 0 {
        out.push(TWO_HALVES);
        put_number(out, (value >> 32) as u32);
    }
    put_number(out, value as u32);
}
