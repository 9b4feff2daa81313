//! Downloads the pages of lazily restored volumes from their object store, in order and in the background (rule N21).

use std::thread;
use std::time::Duration;

use types::SegmentId;

use crate::maintenance::yield_to_everybody;
use crate::shared::Shared;

/// Between two looks for work. A new segment is left alone for one round, so that its first instance starts sooner.
const IDLE: Duration = Duration::from_secs(2);

/// Downloads until the node stops.
pub(crate) fn run(shared: &Shared) {
    yield_to_everybody();
    let mut known = Vec::new();
    while !shared.stopping() {
        let segments = shared.store.downloading();
        shared.images.problems().retain(|id, _| segments.contains(id));
        let remote: u64 = segments.iter().map(|id| shared.store.remote_objects(*id)).sum();
        shared.metrics.remote_objects.set(remote.cast_signed());
        let mut is_busy = false;
        for id in segments.iter().filter(|id| known.contains(*id)) {
            is_busy |= !shared.stopping() && download(shared, *id);
        }
        known = segments;
        if !is_busy {
            thread::park_timeout(IDLE);
        }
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
