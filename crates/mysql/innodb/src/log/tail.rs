//! Follows the server's writes to its log file, and finds the new mini-transactions in each (rule I2).
//!
//! A write of one block comes from a buffer that other threads are still filling, and a checksum does not cover a
//! position. Old mini-transactions left in that buffer would pass for new ones. So the caller zeroes the accepted
//! bytes in the server's buffer, and no old ones are ever left.

use super::record::{Mtrs, TRAILER_BYTES};
use super::ring::{BLOCK_BYTES_MAX, RING_START, Ring};
use crate::error::{Error, Result};

/// What one write has added to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accepted {
    /// Complete mini-transactions.
    pub bytes: Vec<u8>,
    /// The LSN of their first byte.
    pub start_lsn: u64,
    /// Bytes at the start of this write that the caller must zero.
    pub clear: usize,
    /// Bytes at the end of the previous write that the caller must zero: the two were one write, split by the end of
    /// the ring.
    pub clear_previous: usize,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Tail {
    ring: Ring,
    /// Where the next mini-transaction begins.
    next_lsn: u64,
    /// What follows it up to the end of the ring, if the last write ended there.
    unfinished: Vec<u8>,
    /// The last accepted bytes, up to a block.
    recent: Vec<u8>,
}

impl Tail {
    /// Follows a log whose next mini-transaction begins at `next_lsn`.
    #[must_use]
    pub fn new(ring: Ring, next_lsn: u64) -> Tail {
        Tail { ring, next_lsn, unfinished: Vec::new(), recent: Vec::new() }
    }

    /// Takes a private copy of a write at `offset` in the file.
    ///
    /// # Errors
    /// When the write does not continue the log, contradicts it, or has bytes that are no mini-transaction.
    pub fn accept(&mut self, offset: u64, written: &[u8]) -> Result<Accepted> {
        if offset < RING_START {
            return Ok(Accepted::default());
        }
        let mut bytes = std::mem::take(&mut self.unfinished);
        let known = if offset == RING_START && !bytes.is_empty() {
            0
        } else {
            bytes.clear();
            self.known_part(offset, written)?
        };
        let carried = bytes.len();
        bytes.extend_from_slice(&written[known..]);
        let start_lsn = self.next_lsn;
        let in_lap = |end: usize| self.ring.lap(start_lsn + (end - TRAILER_BYTES) as u64);
        let complete = Mtrs::new(&bytes).take_while(|mtr| mtr.lap == in_lap(mtr.end));
        let length = complete.last().map_or(0, |mtr| mtr.end);
        if offset + written.len() as u64 == self.ring.file_bytes {
            self.unfinished = bytes[length..].to_vec();
        } else if bytes.len() - length >= BLOCK_BYTES_MAX || length < carried {
            return Err(self.error("a block in its middle is not valid"));
        }
        bytes.truncate(length);
        self.next_lsn += length as u64;
        self.recent.extend_from_slice(&bytes[length.saturating_sub(BLOCK_BYTES_MAX)..]);
        self.recent.drain(..self.recent.len().saturating_sub(BLOCK_BYTES_MAX));
        let clear = (known + length).saturating_sub(carried);
        Ok(Accepted { bytes, start_lsn, clear, clear_previous: carried })
    }

    /// How much of a write repeats what was accepted before. Those bytes must be unchanged or zeroed.
    fn known_part(&self, offset: u64, written: &[u8]) -> Result<usize> {
        // One block may hold the end of a lap and nothing new, so count around the ring.
        let capacity = self.ring.file_bytes - RING_START;
        let known = (self.ring.offset(self.next_lsn) + capacity - offset % capacity) % capacity;
        let repeated = written.get(..known as usize).filter(|bytes| bytes.len() <= BLOCK_BYTES_MAX);
        let repeated = repeated.ok_or_else(|| self.error("it does not continue the log"))?;
        let mut pairs = repeated.iter().rev().zip(self.recent.iter().rev());
        match pairs.all(|(now, before)| *now == 0 || now == before) {
            true => Ok(repeated.len()),
            false => Err(self.error("it changes bytes that were already shipped")),
        }
    }

    fn error(&self, what: &'static str) -> Error {
        Error::Write { lsn: self.next_lsn, what }
    }
}
