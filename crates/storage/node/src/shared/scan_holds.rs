//! Keeps the read point of an unfinished scan readable (rule N320).

use std::collections::BTreeMap;
use std::sync::Mutex;

use segstore::Store;
use types::{Lsn, SegmentId};

/// A hold ends after so many sweeps without a request, or after so many in all. Sweeps are two seconds apart, and a node
/// that stalls makes none.
const IDLE_SWEEPS_MAX: u32 = 4;
const SWEEPS_MAX: u32 = 150;

#[derive(Debug, Default)]
struct Hold {
    requests: u64,
    idle_sweeps: u32,
    sweeps: u32,
}

/// The read points that the store holds.
#[derive(Debug, Default)]
pub(crate) struct ScanHolds(Mutex<BTreeMap<(SegmentId, Lsn), Hold>>);

impl ScanHolds {
    /// Called before a piece of a scan is read.
    pub(crate) fn take(&self, store: &Store, segment: SegmentId, read_point: Lsn) {
        let (mut holds, key) = (env::lock(&self.0), (segment, read_point));
        if holds.contains_key(&key) || store.hold_read_point(segment, read_point) {
            let hold = holds.entry(key).or_default();
            hold.requests += 1;
            hold.idle_sweeps = 0;
        }
    }

    /// Called after a scan's last piece. Where there were earlier requests, some may be another scan's, so the hold is
    /// left to expire.
    pub(crate) fn finish(&self, store: &Store, segment: SegmentId, read_point: Lsn) {
        let (mut holds, key) = (env::lock(&self.0), (segment, read_point));
        if holds.get(&key).is_some_and(|hold| hold.requests == 1) {
            holds.remove(&key);
            store.release_read_point(segment, read_point);
        }
    }

    /// Ends the holds that have expired.
    pub(crate) fn sweep(&self, store: &Store) {
        env::lock(&self.0).retain(|&(segment, read_point), hold| {
            hold.idle_sweeps += 1;
            hold.sweeps += 1;
            let is_live = hold.idle_sweeps <= IDLE_SWEEPS_MAX && hold.sweeps <= SWEEPS_MAX;
            if !is_live {
                store.release_read_point(segment, read_point);
            }
            is_live
        });
    }
}
