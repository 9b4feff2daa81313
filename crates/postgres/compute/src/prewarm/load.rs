//! Fetches a working set into the cache.
//!
//! - D71: prewarming begins when the server is ready, never causes an eviction, and gives way to PostgreSQL's own
//!   misses.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use seam::SegmentName;

use crate::cache::read_ahead::CHUNK_BLOCKS;
use crate::prewarm::Prewarm;
use crate::prewarm::working_set::WorkingSet;

/// Requests in flight.
const THREADS: usize = 2;
/// Pause after a request that storage did not answer. Its blocks are left to be fetched on demand.
const AFTER_FAILURE: Duration = Duration::from_secs(1);

impl Prewarm {
    /// Returns when the set has been fetched, the cache has no more room, or it has stopped.
    pub(super) fn load(&self, set: &WorkingSet) {
        let (begun, filled) = (Instant::now(), AtomicU64::new(0));
        let batches = Mutex::new(batches(set));
        let next = || batches.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = || {
            while let Some((name, blocks)) = next()
                && let Some(count) = self.fetch(&name, &blocks)
            {
                filled.fetch_add(count, Relaxed);
                self.metrics.loaded.inc_by(count);
                self.metrics.pending.dec_by(blocks.len() as i64);
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..THREADS {
                // Without more threads it only takes longer.
                drop(std::thread::Builder::new().spawn_scoped(scope, work));
            }
            work();
        });
        let (blocks, ms) = (filled.into_inner(), begun.elapsed().as_millis());
        if blocks > 0 {
            tracing::info!(blocks, working_set = set.blocks(), ms, "prewarmed the cache");
        }
    }

    /// How many blocks were filled; `None` when prewarming is to end.
    fn fetch(&self, name: &SegmentName, blocks: &[u32]) -> Option<u64> {
        // The relation may have been dropped since.
        let Ok(Some(local)) = self.filler.open(name) else { return Some(0) };
        if !self.filler.has_room(&local) {
            return None;
        }
        let (begun, misses) = (Instant::now(), self.filler.misses());
        let filled = self.filler.try_fetch(&local, blocks.iter().copied());
        // Not until the misses cease: under load, only prewarming ends them.
        let pause = match filled {
            None => AFTER_FAILURE,
            Some(1..) if self.filler.misses() != misses => begun.elapsed(),
            Some(_) => Duration::ZERO,
        };
        self.sleep(pause).then_some(filled.unwrap_or(0))
    }
}

/// The set's blocks, a request's worth at a time.
fn batches(set: &WorkingSet) -> impl Iterator<Item = (SegmentName, Vec<u32>)> + Send {
    set.files().flat_map(|(name, runs)| {
        let mut blocks = runs.iter().cloned().flatten();
        std::iter::from_fn(move || {
            let batch: Vec<u32> = blocks.by_ref().take(CHUNK_BLOCKS as usize).collect();
            (!batch.is_empty()).then_some((*name, batch))
        })
    })
}
