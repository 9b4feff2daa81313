//! The counters behind the metrics, and the damage that they have counted so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use types::SegmentId;

/// Counted as it happens.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) log_writes: AtomicU64,
    pub(crate) log_bytes_written: AtomicU64,
    pub(crate) flushes: AtomicU64,
    pub(crate) flushed_bytes: AtomicU64,
    pub(crate) merges: AtomicU64,
    pub(crate) merged_bytes: AtomicU64,
    pub(crate) cold_parts_max: AtomicU64,
    pub(crate) engine_errors: AtomicU64,
    pub(crate) mends: AtomicU64,
    pub(crate) damage_found: AtomicU64,
    pub(crate) damage_mended: AtomicU64,
}

/// A damaged place, by which it is counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum DamagedPlace {
    Lost,
    Block { file: u64, offset: u64 },
}

/// Places counted as found and not yet as mended.
#[derive(Default)]
pub(crate) struct KnownDamage {
    pub(crate) segments: BTreeMap<SegmentId, BTreeSet<DamagedPlace>>,
    pub(crate) lives: BTreeSet<u64>,
}

impl Counters {
    pub(crate) fn count<T: Ord>(&self, before: &BTreeSet<T>, now: &BTreeSet<T>) {
        let found = now.difference(before).count() as u64;
        let mended = before.difference(now).count() as u64;
        self.damage_found.fetch_add(found, Ordering::Relaxed);
        self.damage_mended.fetch_add(mended, Ordering::Relaxed);
    }

    /// Counts something that was found damaged and written again from memory at once.
    pub(crate) fn count_rewritten(&self) {
        self.damage_found.fetch_add(1, Ordering::Relaxed);
        self.damage_mended.fetch_add(1, Ordering::Relaxed);
    }
}
