//! Blocks that a request for many pages is about to look up: they are read with one call, when the first of them is
//! needed, and each is decoded once.
//!
//! This only changes where a lookup gets a block from. A block that cannot be had this way is read by itself, which
//! also records the damage.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;
use types::PageKey;

use super::block::BlockAt;
use super::version::Version;

/// A block, decoded.
pub(super) type Entries = Arc<Vec<(PageKey, Version)>>;

/// Adjacent blocks of one file. Lookups use them until this is dropped.
pub(crate) struct BlockRange {
    pub(super) blocks: Vec<(BlockAt, OnceLock<Option<Entries>>)>,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) raw: OnceLock<Option<Bytes>>,
}

/// The ranges of one file that requests hold.
#[derive(Default)]
pub(super) struct Ranges(Mutex<Vec<Weak<BlockRange>>>);

impl Ranges {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<Weak<BlockRange>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
