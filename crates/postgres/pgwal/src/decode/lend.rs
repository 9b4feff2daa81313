//! Lending runs of records without allocating or counting references.
//!
//! Records that lie within one page are read in a loop of their own. It makes the checks that apply to them, and leaves
//! whatever is odd or wrong to the rest of the decoder.

use types::{Lsn, Span};

use super::{Decoder, Found, LSN_MAX};
use crate::layout::{WAL_PAGE_SIZE, op, page, record as header};
use crate::record::{BlockRef, Record};
use crate::version::NO_TAG;

impl Decoder {
    /// Lends each record to `take`, until that returns false or there is none. [`Decoder::next`] then gives the record
    /// that was declined, or says why there is none.
    #[doc(hidden)]
    #[inline]
    pub fn lend_while(&mut self, take: &mut impl FnMut(&Record<&[u8]>) -> bool) {
        self.settle();
        while self.declined.is_none() && self.refused.is_none() {
            self.lend_within_page(take);
            if self.declined.is_some() {
                return;
            }
            // An error consumes nothing, so `next` finds it again.
            let Ok(Some(found)) = self.find() else { return };
            if self.lend_found(found, take) {
                self.advance(found.length);
                self.pass(found);
            } else {
                self.declined = Some(found);
            }
        }
    }

    #[inline(never)]
    fn lend_found(&mut self, found: Found, take: &mut impl FnMut(&Record<&[u8]>) -> bool) -> bool {
        let mut record = Record::blank(std::mem::take(&mut self.spare_blocks));
        let is_taken =
            record.overwrite(found.span, &self.payload[..found.length]).is_ok() && take(&record);
        self.spare_blocks = emptied(record.blocks);
        is_taken
    }

    #[inline(never)]
    fn lend_within_page(&mut self, take: &mut impl FnMut(&Record<&[u8]>) -> bool) {
        let offset = (self.position.0 % WAL_PAGE_SIZE as u64) as usize;
        let is_ordinary = offset >= page::LONG_SIZE
            && offset.is_multiple_of(8)
            && self.position <= LSN_MAX
            && self.abandoned.is_none();
        let Some(mut prev) = self.prev.filter(|_| is_ordinary) else { return };
        let end = self.payload.len().min(self.padding + WAL_PAGE_SIZE - offset);
        let Some(mut rest) = self.payload.get_mut(self.padding..end) else { return };
        let mut record = Record::blank(std::mem::take(&mut self.spare_blocks));
        let mut start = self.position;
        while let Some(length) = checked_length(rest, prev) {
            let padded = length.next_multiple_of(8);
            let (bytes, later) = rest.split_at_mut(padded);
            if self.tag != NO_TAG {
                bytes[header::TAG..header::CRC].copy_from_slice(&self.tag);
            }
            let span = Span { start, end: Lsn(start.0 + padded as u64) };
            if record.overwrite(span, &bytes[..length]).is_err() || !take(&record) {
                self.declined = Some(Found { span, length, is_switch: false });
                break;
            }
            (rest, prev, start) = (later, start, span.end);
        }
        self.spare_blocks = emptied(record.blocks);
        self.advance(self.padding + start.bytes_since(self.position) as usize);
        (self.padding, self.prev, self.position) = (0, Some(prev), start);
    }
}

/// The length of the record that `bytes` begin with, if it is all there with its padding, follows `prev`, is intact and is
/// no switch.
#[inline(always)]
fn checked_length(bytes: &[u8], prev: Lsn) -> Option<usize> {
    let fixed: &[u8; header::SIZE] = bytes.first_chunk()?;
    let length = u32::from_le_bytes(*fixed.first_chunk()?) as usize;
    let is_switch =
        fixed[header::RMID] == op::rm::XLOG && fixed[header::INFO] & 0xf0 == op::xlog::SWITCH;
    let is_good = length >= header::SIZE
        && length.next_multiple_of(8) <= bytes.len()
        && u64::from_le_bytes(*fixed[header::PREV..].first_chunk()?) == prev.0
        && !is_switch
        && Record::checksum(&bytes[..length])
            == u32::from_le_bytes(*fixed[header::CRC..].first_chunk()?);
    is_good.then_some(length)
}

/// The same memory without its references: `collect` reuses it.
#[inline]
fn emptied(mut blocks: Vec<BlockRef<&[u8]>>) -> Vec<BlockRef<&'static [u8]>> {
    blocks.clear();
    blocks.into_iter().map(|_| unreachable!("it is empty")).collect()
}
