//! Reads a page file in key order, one block in memory at a time. It sees only the keys of the file's entry.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use types::PageKey;

use super::file::{Loaded, PageFile};
use super::original::Original;
use super::version::Version;
use crate::error::StoreError;

/// A position in a page file.
pub(crate) struct Cursor {
    file: Arc<PageFile>,
    loaded: Arc<Loaded>,
    next_block: usize,
    entries: VecDeque<(PageKey, Version)>,
    /// The block of `entries`, until its first one is taken.
    original: Option<Original>,
    /// Blocks that are passed over.
    without: BTreeSet<u64>,
    /// Uncompressed bytes of blocks read.
    pub(crate) bytes_read: u64,
}

impl Cursor {
    /// Stands before the first entry with a key at or above `from`.
    pub(crate) fn new(file: Arc<PageFile>, from: &PageKey) -> Result<Cursor, StoreError> {
        Cursor::without(file, from, BTreeSet::new())
    }

    /// The same, passing over the blocks at these offsets.
    pub(crate) fn without(
        file: Arc<PageFile>,
        from: &PageKey,
        without: BTreeSet<u64>,
    ) -> Result<Cursor, StoreError> {
        let (loaded, from) = (file.loaded()?, &file.meta.clip(&(*from..PageKey::MAX)).start);
        let next_block = loaded.blocks.partition_point(|b| b.first < *from).saturating_sub(1);
        let entries = VecDeque::new();
        let mut cursor =
            Cursor { file, loaded, next_block, entries, original: None, without, bytes_read: 0 };
        while cursor.peek()?.is_some_and(|key| key < *from) {
            cursor.entries.pop_front();
        }
        Ok(cursor)
    }

    /// Key of the next entry.
    pub(crate) fn peek(&mut self) -> Result<Option<PageKey>, StoreError> {
        let until = self.file.meta.slice.and_then(|slice| slice.until);
        let is_own = |key: &PageKey| until.is_none_or(|until| *key < until);
        while self.entries.is_empty() {
            let next = self.loaded.blocks.get(self.next_block);
            let Some(at) = next.filter(|at| is_own(&at.first)) else { return Ok(None) };
            if !self.without.contains(&at.offset) {
                let block = self.file.block(at)?;
                self.original = Original::of(&block, self.file.meta.from.is_some());
                self.entries = block.entries.into();
                self.bytes_read += u64::from(at.plain);
            }
            self.next_block += 1;
        }
        Ok(self.entries.front().map(|(key, _)| *key).filter(is_own))
    }

    /// Moves every version of `key`, if it is next, to `out`.
    pub(crate) fn take(&mut self, key: &PageKey, out: &mut Vec<Version>) -> Result<(), StoreError> {
        let mut unlimited = u64::MAX;
        self.take_with_blocks(key, out, &mut Vec::new(), &mut unlimited)
    }

    /// The same, and adds the blocks that begin with one of them to `originals`. It takes their memory from `budget`,
    /// and stops early when none is left.
    pub(crate) fn take_with_blocks(
        &mut self,
        key: &PageKey,
        out: &mut Vec<Version>,
        originals: &mut Vec<Original>,
        budget: &mut u64,
    ) -> Result<(), StoreError> {
        while *budget > 0 && self.peek()?.is_some_and(|next| next == *key) {
            originals.extend(self.original.take());
            let version = self.entries.pop_front().map(|(_, version)| version);
            *budget = budget.saturating_sub(version.as_ref().map_or(0, Version::memory));
            out.extend(version);
        }
        Ok(())
    }
}

impl Cursor {
    /// Passes every version of `key`, if it is next.
    pub(crate) fn skip(&mut self, key: &PageKey) -> Result<(), StoreError> {
        while self.peek()?.is_some_and(|next| next == *key) {
            self.entries.pop_front();
        }
        Ok(())
    }
}
