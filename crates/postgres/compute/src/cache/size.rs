//! How large the cache is. Measuring examines every relation file, so with many files it is done rarely, and an
//! estimate from fills, evictions and growth stands in for it (rule C13).

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use daemon::CacheStats;
use eviction::FEW_FILES;

use crate::cache::claimants::Claimants;
use crate::cache::local::BLOCK;
use crate::cache::resident;

/// Pause between measurements for each file beyond the first few: about a hundred times what a file takes.
const PAUSE_PER_FILE: Duration = Duration::from_micros(250);

/// The last measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    pub(super) at: Instant,
    files: usize,
    /// The board's count of new blocks that the cache's size includes.
    grown_blocks: u64,
}

impl Measured {
    /// Measures the cache and tells PostgreSQL's processes whether relation files may grow. At the limit they wait, unless
    /// eviction `is_stuck`.
    pub(super) fn now(
        claimants: &Claimants,
        stats: &CacheStats,
        cache_limit: u64,
        is_stuck: bool,
    ) -> io::Result<Measured> {
        let (at, grown_blocks) = (Instant::now(), claimants.board().grown_blocks());
        let names = resident::segments(claimants.instance())?;
        let (resident, preallocated) = resident::measure(claimants.instance(), &names)?;
        if let Err(error) = preallocated.iter().try_for_each(|beyond| beyond.release(claimants)) {
            tracing::debug!(%error, "cannot release preallocated blocks");
        }
        let full = resident >= cache_limit;
        claimants.board().set_cache_full(resident.checked_sub(cache_limit), !is_stuck);
        let has_budget = cache_limit != u64::MAX && !(full && is_stuck);
        claimants
            .board()
            .cache_budget()
            .set(has_budget.then(|| cache_limit.saturating_sub(resident)));
        stats.resident_bytes.store(resident, Relaxed);
        stats.full.store(u64::from(full), Relaxed);
        Ok(Measured { at, files: names.len(), grown_blocks })
    }

    /// The least time between two passes over all files.
    pub(super) fn pause(&self) -> Duration {
        PAUSE_PER_FILE * u32::try_from(self.files.saturating_sub(FEW_FILES)).unwrap_or(u32::MAX)
    }

    /// Adds what relations have grown by to the cache's size, and returns that.
    pub(super) fn estimate(&mut self, claimants: &Claimants, stats: &CacheStats) -> u64 {
        let grown_blocks = claimants.board().grown_blocks();
        let bytes = grown_blocks.saturating_sub(self.grown_blocks) * BLOCK as u64;
        self.grown_blocks = grown_blocks;
        stats.resident_bytes.fetch_add(bytes, Relaxed) + bytes
    }
}
