//! Bounds the memory of the page files' indexes (S41). One that has not been used lately is dropped, and read again when
//! it is needed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use crate::sync::lock;

/// A file whose index is in memory.
pub(super) trait Indexed: Send + Sync {
    /// Drops the index, unless it was used since the last call or must stay. Returns whether it is gone.
    fn evict(&self) -> bool;
}

/// The indexes of one store.
pub(crate) struct Indexes {
    pub(crate) bytes_max: AtomicU64,
    pub(crate) loads: AtomicU64,
    bytes: Arc<AtomicU64>,
    clock: Mutex<Clock>,
}

#[derive(Default)]
struct Clock {
    /// The next one to be considered is first.
    files: VecDeque<Weak<dyn Indexed>>,
    /// At this length, files that no longer exist are removed.
    purge_at: usize,
}

/// Counts an index's memory until it is dropped.
pub(super) struct Charge {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

impl Indexes {
    pub(super) fn new(bytes_max: u64) -> Indexes {
        let (loads, bytes, clock) = Default::default();
        Indexes { bytes_max: AtomicU64::new(bytes_max), loads, bytes, clock }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(super) fn charge(&self, bytes: u64) -> Charge {
        self.bytes.fetch_add(bytes, Relaxed);
        Charge { total: Arc::clone(&self.bytes), bytes }
    }

    /// Makes room for an index that was just read.
    pub(super) fn admit(&self, file: Weak<dyn Indexed>) {
        self.loads.fetch_add(1, Relaxed);
        let Clock { files, purge_at } = &mut *lock(&self.clock);
        if files.len() >= *purge_at {
            files.retain(|file| file.strong_count() > 0);
            *purge_at = 2 * files.len() + 64;
        }
        for _ in 0..2 * files.len() {
            if self.bytes() <= self.bytes_max.load(Relaxed) {
                break;
            }
            let Some(oldest) = files.pop_front() else { break };
            if oldest.upgrade().is_some_and(|file| !file.evict()) {
                files.push_back(oldest);
            }
        }
        files.push_back(file);
    }
}
