//! Which segments have entries in each life of the log, so that freeing a life visits no others (S38).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use types::SegmentId;

use crate::sync::lock;

/// See the module's description.
pub(crate) struct Appended {
    /// Nothing is known of the lives before this one, which an earlier process wrote.
    first: u64,
    lives: Mutex<BTreeMap<u64, BTreeSet<SegmentId>>>,
}

impl Appended {
    pub(super) fn since(first: u64) -> Appended {
        Appended { first, lives: Mutex::default() }
    }

    /// Called under the log's lock, so a life that has ended is complete.
    pub(crate) fn note(&self, life: u64, id: SegmentId) {
        lock(&self.lives).entry(life).or_default().insert(id);
    }

    /// The segments of these lives; `None` if any may be among them.
    pub(crate) fn between(&self, oldest: u64, newest: u64) -> Option<BTreeSet<SegmentId>> {
        let lives = lock(&self.lives);
        (oldest >= self.first)
            .then(|| lives.range(..=newest).flat_map(|(_, ids)| ids).copied().collect())
    }

    pub(crate) fn forget_through(&self, life: u64) {
        lock(&self.lives).retain(|kept, _| *kept > life);
    }
}
