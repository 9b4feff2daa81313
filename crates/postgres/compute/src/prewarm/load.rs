//! Fetches a working set into the cache.
//!
//! - D71: prewarming begins when the server is ready, never causes an eviction, and gives way to PostgreSQL's own
//!   misses.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use daemon::PrewarmMetrics;
use seam::SegmentName;

use crate::cache::read_ahead::CHUNK_BLOCKS;
use crate::cache::{Cache, CacheStats, Filler};
use crate::daemon::host::Host;
use crate::daemon::options::ComputeOptions;
use crate::prewarm::working_set::WorkingSet;

/// Requests in flight.
const THREADS: usize = 2;
/// Pause after a request that storage did not answer. Its blocks are left to be fetched on demand.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// How soon the thread notices that the server is ready, or the cache has stopped.
const LOOK_EVERY: Duration = Duration::from_millis(50);

type IsWanted<'a> = &'a (dyn Fn(&SegmentName) -> bool + Sync);

/// The cache that is warmed.
pub(super) struct Loader {
    pub filler: Arc<Filler>,
    stats: Arc<CacheStats>,
    pub metrics: PrewarmMetrics,
}

impl Loader {
    /// `None` if prewarming is off.
    pub fn new(host: &Host<'_>, cache: &Cache) -> Option<Loader> {
        let is_off = ComputeOptions::current().no_prewarm || host.config.evict_everything;
        (!is_off).then(|| Loader {
            filler: Arc::clone(cache.filler()),
            stats: Arc::clone(cache.stats()),
            metrics: host.metrics.prewarm.clone(),
        })
    }

    /// Fetches the wanted files of a stored set, until the cache has no more room or has stopped. Returns the set's size
    /// in blocks.
    pub fn load(&self, stored: &[u8], is_ready: &dyn Fn() -> bool, is_wanted: IsWanted<'_>) -> u64 {
        let set = WorkingSet::decode(stored).unwrap_or_else(|error| {
            tracing::warn!(%error, "not prewarming the cache");
            WorkingSet::default()
        });
        self.metrics.working_set.set(set.blocks().cast_signed());
        self.metrics.pending.set(set.blocks().cast_signed());
        // The evictor's first measurement tells how much room there is.
        let may_begin = || is_ready() && CacheStats::get(&self.stats.reachable_bytes) > 0;
        while !may_begin() && self.sleep(LOOK_EVERY) {}
        self.fetch_all(&set, is_wanted);
        // After a promotion the gauge belongs to the next cache.
        if !self.filler.is_stopped() {
            self.metrics.pending.set(0);
        }
        set.blocks()
    }

    /// Returns false when the cache has stopped.
    pub fn sleep(&self, time: Duration) -> bool {
        let begun = Instant::now();
        while !self.filler.is_stopped() && begun.elapsed() < time {
            std::thread::sleep(time.saturating_sub(begun.elapsed()).min(LOOK_EVERY * 5));
        }
        !self.filler.is_stopped()
    }

    fn fetch_all(&self, set: &WorkingSet, is_wanted: IsWanted<'_>) {
        let (begun, filled) = (Instant::now(), AtomicU64::new(0));
        let batches = Mutex::new(batches(set).filter(|(name, _)| is_wanted(name)));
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
