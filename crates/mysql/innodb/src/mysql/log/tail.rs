//! Follows the server's writes to its log files, and finds the new mini-transactions in each (rule I6).
//!
//! The server writes its last block again as it fills, pads some writes with blocks of zeros, and often stops in the
//! middle of a mini-transaction.

use super::block::{
    BLOCK_BYTES, Block, CHECKPOINTS_AT, DATA_BYTES, DataBlock, FILE_HEADER_BYTES, FORMAT, LSN_AT,
    Position, field, is_sealed,
};
use super::record::Mtrs;
use crate::error::{Error, Result};

const FLAGS_AT: usize = 48;
/// The flags of `ALTER INSTANCE DISABLE INNODB REDO_LOG`.
const LOGGING_IS_OFF: u64 = 0b11;
/// The server's largest mini-transactions have a few megabytes.
const UNFINISHED_BYTES_MAX: usize = 256 << 20;

/// What one write has added to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accepted {
    /// Complete mini-transactions.
    pub bytes: Vec<u8>,
    /// Where they begin.
    pub start: Position,
    /// The position of a checkpoint that the write has stored.
    pub checkpoint: Option<Position>,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Tail {
    /// Where the next mini-transaction begins.
    next: Position,
    /// As much of it as has been written.
    unfinished: Vec<u8>,
    /// The data of the last block, if that is not full and has been written since the start.
    last_block: Vec<u8>,
}

impl Tail {
    /// Follows a log that ends with a whole mini-transaction at `next`.
    #[must_use]
    pub fn new(next: Position) -> Tail {
        Tail { next, unfinished: Vec::new(), last_block: Vec::new() }
    }

    /// Takes a write at `offset` in any of the files.
    ///
    /// # Errors
    /// When the write does not continue the log, contradicts it, or has a record that is not supported.
    pub fn accept(&mut self, offset: u64, written: &[u8]) -> Result<Accepted> {
        let (blocks, rest) = written.as_chunks::<BLOCK_BYTES>();
        if !rest.is_empty() || !offset.is_multiple_of(BLOCK_BYTES as u64) {
            return Err(self.error("it does not consist of whole blocks"));
        }
        let mut accepted = Accepted { start: self.next, ..Accepted::default() };
        for (block, at) in blocks.iter().zip((offset..).step_by(BLOCK_BYTES)) {
            if *block == [0; BLOCK_BYTES] {
                continue;
            }
            if at >= FILE_HEADER_BYTES {
                self.append(block)?;
            } else {
                accepted.checkpoint =
                    accepted.checkpoint.max(self.read_header(at as usize, block)?);
            }
        }
        let mut mtrs = Mtrs::new(self.next, &self.unfinished);
        mtrs.try_for_each(|mtr| mtr.map(drop))?;
        self.next = mtrs.position();
        let unfinished = self.unfinished.split_off((self.next.0 - accepted.start.0) as usize);
        accepted.bytes = std::mem::replace(&mut self.unfinished, unfinished);
        if self.unfinished.len() > UNFINISHED_BYTES_MAX {
            return Err(self.error("a mini-transaction does not end"));
        }
        Ok(accepted)
    }

    fn append(&mut self, block: &Block) -> Result<()> {
        let block = DataBlock::decode(block);
        let block = block.ok_or_else(|| self.error("a block is damaged or encrypted"))?;
        let end = self.next.plus(self.unfinished.len());
        let new = block.data.get(end.within_block()..).filter(|_| block.index == end.block());
        let new = new.ok_or_else(|| self.error("it does not continue the log"))?;
        if !block.data.starts_with(&self.last_block) {
            return Err(self.error("it changes bytes that were already shipped"));
        }
        self.unfinished.extend_from_slice(new);
        self.last_block.clear();
        if block.data.len() < DATA_BYTES {
            self.last_block.extend_from_slice(block.data);
        }
        Ok(())
    }

    /// Returns the position of a checkpoint. A new file has checkpoints at LSN zero.
    fn read_header(&self, at: usize, block: &Block) -> Result<Option<Position>> {
        if !is_sealed(block) {
            return Err(self.error("a header is damaged, or holds the key of an encrypted log"));
        }
        if at == 0 && field::<4>(block, 0) != u64::from(FORMAT) {
            return Err(Error::Unsupported(format!("a log of format {}", field::<4>(block, 0))));
        }
        if at == 0 && field::<4>(block, FLAGS_AT) & LOGGING_IS_OFF != 0 {
            return Err(self.error("it turns the redo log off"));
        }
        let lsn = field::<8>(block, LSN_AT);
        Ok((CHECKPOINTS_AT.contains(&at) && lsn > 0).then(|| Position::of_lsn(lsn)))
    }

    fn error(&self, what: &'static str) -> Error {
        Error::Write { lsn: self.next.lsn(), what }
    }
}
