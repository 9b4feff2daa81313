//! Bounds-checked access to a page. Offsets come from the log and from the page, so a bad one is an error.

use super::PAGE_BYTES;
use crate::error::{Error, Result, fits};

const OUTSIDE: Error = Error::Mismatch("an offset lies outside the page");

/// A page that exists.
pub(crate) struct Page<'a>(&'a mut [u8]);

impl<'a> Page<'a> {
    pub fn new(content: &'a mut [u8]) -> Result<Page<'a>> {
        fits(content.len() == PAGE_BYTES, "the page is free or was never initialized")?;
        Ok(Page(content))
    }

    /// The same page, for a function that takes it by value.
    pub fn reborrow(&mut self) -> Page<'_> {
        Page(self.0)
    }

    pub fn get(&self, at: usize, length: usize) -> Result<&[u8]> {
        self.0.get(at..).and_then(|rest| rest.get(..length)).ok_or(OUTSIDE)
    }

    fn get_mut(&mut self, at: usize, length: usize) -> Result<&mut [u8]> {
        self.0.get_mut(at..).and_then(|rest| rest.get_mut(..length)).ok_or(OUTSIDE)
    }

    pub fn byte(&self, at: usize) -> Result<u8> {
        self.0.get(at).copied().ok_or(OUTSIDE)
    }

    /// A big-endian 16-bit number.
    pub fn short(&self, at: usize) -> Result<usize> {
        self.get(at, 2).map(|bytes| usize::from(bytes[0]) << 8 | usize::from(bytes[1]))
    }

    pub fn put(&mut self, at: usize, bytes: &[u8]) -> Result<()> {
        self.get_mut(at, bytes.len()).map(|place| place.copy_from_slice(bytes))
    }

    pub fn put_short(&mut self, at: usize, value: usize) -> Result<()> {
        let value = u16::try_from(value).map_err(|_| Error::Mismatch("a counter overflows"))?;
        self.put(at, &value.to_be_bytes())
    }

    /// Adds to a 16-bit counter.
    pub fn add(&mut self, at: usize, change: isize) -> Result<()> {
        self.put_short(at, self.short(at)?.wrapping_add_signed(change))
    }

    /// Replaces the bits of `mask` in one byte.
    pub fn put_bits(&mut self, at: usize, mask: u8, bits: u8) -> Result<()> {
        self.put(at, &[self.byte(at)? & !mask | bits & mask])
    }

    pub fn fill(&mut self, at: usize, length: usize, pattern: &[u8]) -> Result<()> {
        let place = self.get_mut(at, length)?;
        match pattern {
            [byte] => place.fill(*byte),
            _ => place.iter_mut().zip(pattern.iter().cycle()).for_each(|(to, from)| *to = *from),
        }
        Ok(())
    }

    pub fn copy(&mut self, from: usize, to: usize, length: usize) -> Result<()> {
        self.get(from.max(to), length)?;
        self.0.copy_within(from..from + length, to);
        Ok(())
    }
}

/// `at - distance`, which must not be negative.
pub(crate) fn before(at: usize, distance: usize) -> Result<usize> {
    at.checked_sub(distance).ok_or(OUTSIDE)
}
