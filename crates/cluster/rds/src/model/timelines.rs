//! What each cluster's backup can restore, read in the background so that a slow bucket delays no description.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use types::VolumeId;

use crate::{Backend, Time};

/// An answer is used again for so long.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// After so long, a caller makes do with an older answer or none.
const WAIT_MAX: Duration = Duration::from_millis(500);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// A cluster's volumes, the current one last.
type Lineage = Vec<VolumeId>;

pub(crate) struct Timelines {
    backend: Arc<dyn Backend>,
    cache: Mutex<Cache>,
    read: Condvar,
}

#[derive(Default)]
struct Cache {
    known: BTreeMap<Lineage, (Instant, Vec<(Time, Time)>)>,
    /// A thread is reading while this is not empty.
    wanted: BTreeSet<Lineage>,
}

impl Timelines {
    pub fn new(backend: Arc<dyn Backend>) -> Timelines {
        Timelines { backend, cache: Mutex::default(), read: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads those of the clusters that are out of date, and waits a moment for them.
    pub fn refresh(self: &Arc<Self>, clusters: &[Lineage]) {
        let mut cache = self.lock();
        cache.known.retain(|_, (read, _)| read.elapsed() < FORGOTTEN_AFTER);
        let was_idle = cache.wanted.is_empty();
        for lineage in clusters.iter().filter(|lineage| !lineage.is_empty()) {
            if cache.known.get(lineage).is_none_or(|(read, _)| read.elapsed() > FRESH_FOR) {
                cache.wanted.insert(lineage.clone());
            }
        }
        if was_idle && !cache.wanted.is_empty() {
            let own = Arc::clone(self);
            let thread = std::thread::Builder::new().name("timelines".into());
            if thread.spawn(move || own.read_wanted()).is_err() {
                cache.wanted.clear();
            }
        }
        let is_missing =
            |cache: &mut Cache| clusters.iter().any(|lineage| cache.wanted.contains(lineage));
        drop(self.read.wait_timeout_while(cache, WAIT_MAX, is_missing));
    }

    /// The periods as last read.
    pub fn of(&self, lineage: &[VolumeId]) -> Vec<(Time, Time)> {
        self.lock().known.get(lineage).map(|(_, periods)| periods.clone()).unwrap_or_default()
    }

    fn read_wanted(&self) {
        let mut next = self.lock().wanted.first().cloned();
        while let Some(lineage) = next {
            let periods = match self.backend.periods(&lineage) {
                Ok(periods) => periods.into_iter().map(|(from, to, _)| (from, to)).collect(),
                Err(error) => {
                    tracing::warn!(volumes = ?lineage, "cannot read the backup: {error:#}");
                    self.of(&lineage)
                }
            };
            let mut cache = self.lock();
            cache.wanted.remove(&lineage);
            next = cache.wanted.range(lineage.clone()..).next().or(cache.wanted.first()).cloned();
            cache.known.insert(lineage, (Instant::now(), periods));
            self.read.notify_all();
        }
    }
}
