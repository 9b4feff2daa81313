//! Prewarming: a writer records which blocks it has cached in the volume, and the next writer fetches them in the
//! background.
//!
//! - D70: the working set is a hint. It names blocks and holds none of their content, so a stale or unreadable one
//!   costs time and nothing else.
//!
//! Reading order: [`working_set`] (the format), `load`, `save`.

mod load;
mod save;
pub mod working_set;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::PrewarmMetrics;
use seam::SharedBoard;

use crate::auxiliary::message::Carrier;
use crate::cache::{Cache, CacheStats, Filler};
use crate::catalog::file;
use crate::daemon::host::Host;
use crate::daemon::options::ComputeOptions;
use crate::ingest::state::Shared;
use crate::prewarm::working_set::WorkingSet;

/// How often the working set is saved, at most, unless the options say otherwise.
const SAVE_EVERY: Duration = Duration::from_secs(60);
/// How soon the thread notices that the server is ready, or the cache has stopped.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The prewarming thread's parts. It ends with the cache.
pub(crate) struct Prewarm {
    instance: seam::Instance,
    board: SharedBoard,
    shared: Arc<Shared>,
    carrier: Arc<Carrier>,
    filler: Arc<Filler>,
    stats: Arc<CacheStats>,
    metrics: PrewarmMetrics,
    /// Whether the server takes writes: neither its start nor its shutdown is to be disturbed.
    is_ready: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Prewarm {
    /// Starts the thread, unless prewarming is off.
    pub(crate) fn start(
        host: &Host<'_>,
        (cache, board): (&Cache, SharedBoard),
        (shared, carrier): (Arc<Shared>, Arc<Carrier>),
        is_ready: impl Fn() -> bool + Send + Sync + 'static,
    ) -> io::Result<()> {
        let options = ComputeOptions::current();
        if options.no_prewarm || host.config.evict_everything {
            return Ok(());
        }
        let prewarm = Prewarm {
            instance: host.instance,
            board,
            shared,
            carrier,
            filler: Arc::clone(cache.filler()),
            stats: Arc::clone(cache.stats()),
            metrics: host.metrics.prewarm.clone(),
            is_ready: Box::new(is_ready),
        };
        let interval = options.working_set_interval.unwrap_or(SAVE_EVERY);
        let thread = std::thread::Builder::new().name("prewarm".to_owned());
        thread.spawn(move || prewarm.run(interval)).map(drop)
    }

    fn run(&self, interval: Duration) {
        let stored = self.stored();
        self.metrics.working_set.set(stored.blocks().cast_signed());
        self.metrics.pending.set(stored.blocks().cast_signed());
        // The evictor's first measurement tells how much room there is.
        let may_begin = || (self.is_ready)() && CacheStats::get(&self.stats.reachable_bytes) > 0;
        while !may_begin() && self.sleep(LOOK_EVERY) {}
        self.load(&stored);
        self.metrics.pending.set(0);
        let blocks = stored.blocks();
        drop(stored);
        self.save_periodically(interval, blocks);
    }

    /// The working set that the volume has.
    fn stored(&self) -> WorkingSet {
        let bytes = self.stored_pieces().concat();
        WorkingSet::decode(&bytes).unwrap_or_else(|error| {
            tracing::warn!(%error, "not prewarming the cache");
            WorkingSet::default()
        })
    }

    fn stored_pieces(&self) -> Vec<bytes::Bytes> {
        let router = self.shared.router();
        let piece = |number| router.catalog.file(number).cloned().unwrap_or_default();
        file::WORKING_SET.map(piece).collect()
    }

    /// Returns false when the cache has stopped.
    fn sleep(&self, time: Duration) -> bool {
        let begun = Instant::now();
        while !self.filler.is_stopped() && begun.elapsed() < time {
            std::thread::sleep(time.saturating_sub(begun.elapsed()).min(LOOK_EVERY * 5));
        }
        !self.filler.is_stopped()
    }
}
