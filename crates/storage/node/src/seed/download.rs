//! Downloads the pages of lazily restored volumes from their object store, in order and in the background (rule N21).

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use types::SegmentId;

use crate::maintenance::yield_to_everybody;
use crate::shared::Shared;

/// Between two looks for work.
const IDLE: Duration = Duration::from_secs(2);
/// A new volume's first instance starts sooner if it has the object store to itself. The download waits for less time
/// than it takes.
const DELAY_PER_OBJECT: Duration = Duration::from_millis(50);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Each file waits until no read has needed the object store for this long, but no longer than [`IDLE`].
const QUIET: Duration = Duration::from_millis(250);

/// Downloads until the node stops.
pub(crate) fn run(shared: &Shared) {
    yield_to_everybody();
    let mut due: BTreeMap<SegmentId, Instant> = BTreeMap::new();
    while !shared.stopping() {
        let segments = shared.store.downloading();
        shared.images.problems().retain(|id, _| segments.contains(id));
        let remote: u64 = segments.iter().map(|id| shared.store.remote_objects(*id)).sum();
        shared.metrics.remote_objects.set(remote.cast_signed());
        let mut is_busy = false;
        due.retain(|id, _| segments.contains(id));
        for id in segments {
            if *due.entry(id).or_insert_with(|| Instant::now() + delay(remote)) <= Instant::now() {
                wait_for_reads(shared);
                is_busy |= !shared.stopping() && download(shared, id);
            }
        }
        if !is_busy {
            thread::park_timeout(IDLE);
        }
    }
}

fn delay(objects: u64) -> Duration {
    DELAY_PER_OBJECT.saturating_mul(u32::try_from(objects).unwrap_or(u32::MAX)).min(DELAY_MAX)
}

fn wait_for_reads(shared: &Shared) {
    let begun = Instant::now();
    while shared.images.was_read_within(QUIET) && begun.elapsed() < IDLE && !shared.stopping() {
        thread::sleep(QUIET / 5);
    }
}

/// Downloads one file; returns whether that worked.
fn download(shared: &Shared, id: SegmentId) -> bool {
    let source = shared.images.source();
    match source.and_then(|from| shared.store.download(id, from).map_err(|why| why.to_string())) {
        Ok(worked) => {
            shared.images.problems().remove(&id);
            if worked && shared.store.remote_objects(id) == 0 {
                tracing::info!(segment = %id, "segment downloaded from its backup");
            }
            worked
        }
        Err(error) => {
            if shared.images.problems().insert(id, error.clone()).is_none() {
                tracing::warn!(segment = %id, error, "cannot download from the backup; will retry");
            }
            false
        }
    }
}
