//! Blocks that a request for many pages is about to look up: they are read with one call, when the first of them is
//! needed, and each is decoded once.
//!
//! This only changes where a lookup gets a block from. A block that cannot be had this way is read by itself, which
//! also records the damage.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;
use types::PageKey;

use super::block::BlockAt;
use super::file::{Entries, PageFile};

/// Most bytes read at once.
const BYTES_MAX: u64 = 8 << 20;

/// Adjacent blocks of one file. Lookups use them until this is dropped.
pub(crate) struct BlockRange {
    blocks: Vec<(BlockAt, OnceLock<Option<Entries>>)>,
    start: u64,
    end: u64,
    raw: OnceLock<Option<Bytes>>,
}

/// The ranges of one file that requests hold.
#[derive(Default)]
pub(super) struct Ranges(Mutex<Vec<Weak<BlockRange>>>);

impl Ranges {
    fn lock(&self) -> MutexGuard<'_, Vec<Weak<BlockRange>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageFile {
    /// Announces lookups of keys from `first` to `last`; `None` if they span only one block, or more than `blocks_max`.
    pub(crate) fn expect_keys(
        &self,
        (first, last): (&PageKey, &PageKey),
        blocks_max: usize,
    ) -> Option<Arc<BlockRange>> {
        let loaded = self.loaded().ok()?;
        let from = loaded.blocks.partition_point(|block| block.first < *first).saturating_sub(1);
        let upto = loaded.blocks.partition_point(|block| block.first <= *last);
        let blocks = loaded.blocks.get(from..upto).filter(|all| all.len() <= blocks_max)?;
        let [head, .., tail] = blocks else { return None };
        let (start, end) = (head.offset, tail.offset + u64::from(tail.length));
        end.checked_sub(start).filter(|bytes| *bytes <= BYTES_MAX)?;
        let blocks = blocks.iter().map(|at| (*at, OnceLock::new())).collect();
        let range = Arc::new(BlockRange { blocks, start, end, raw: OnceLock::new() });
        let mut ranges = self.ranges.lock();
        ranges.retain(|range| range.strong_count() > 0);
        ranges.push(Arc::downgrade(&range));
        Some(range)
    }

    /// A block, if it lies in an announced range and is intact.
    pub(super) fn expected_block(&self, at: &BlockAt) -> Option<Entries> {
        let holds = |range: &Arc<BlockRange>| (range.start..range.end).contains(&at.offset);
        let range = self.ranges.lock().iter().rev().filter_map(Weak::upgrade).find(holds)?;
        let index = range.blocks.binary_search_by_key(&at.offset, |(at, _)| at.offset).ok()?;
        let decode = || {
            let raw = range.raw.get_or_init(|| self.raw(range.start, range.end - range.start).ok());
            let from = usize::try_from(at.offset - range.start).ok()?;
            let bytes = from..from + at.length as usize;
            let raw = raw.as_ref().filter(|raw| bytes.end <= raw.len())?;
            self.decode_block(at, raw.slice(bytes)).ok().map(Arc::new)
        };
        range.blocks.get(index)?.1.get_or_init(decode).clone()
    }
}
