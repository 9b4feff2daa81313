//! What each volume's backup can restore, read in the background so that a slow bucket delays no description.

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

pub(crate) struct Timelines {
    backend: Arc<dyn Backend>,
    cache: Mutex<Cache>,
    read: Condvar,
}

#[derive(Default)]
struct Cache {
    known: BTreeMap<VolumeId, (Instant, Vec<(Time, Time)>)>,
    /// A thread is reading while this is not empty.
    wanted: BTreeSet<VolumeId>,
}

impl Timelines {
    pub fn new(backend: Arc<dyn Backend>) -> Timelines {
        Timelines { backend, cache: Mutex::default(), read: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads those of the volumes that are out of date, and waits a moment for them.
    pub fn refresh(self: &Arc<Self>, volumes: &[VolumeId]) {
        let mut cache = self.lock();
        cache.known.retain(|_, (read, _)| read.elapsed() < FORGOTTEN_AFTER);
        let was_idle = cache.wanted.is_empty();
        for volume in volumes {
            if cache.known.get(volume).is_none_or(|(read, _)| read.elapsed() > FRESH_FOR) {
                cache.wanted.insert(*volume);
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
            |cache: &mut Cache| volumes.iter().any(|volume| cache.wanted.contains(volume));
        drop(self.read.wait_timeout_while(cache, WAIT_MAX, is_missing));
    }

    /// The periods as last read.
    pub fn of(&self, volume: VolumeId) -> Vec<(Time, Time)> {
        self.lock().known.get(&volume).map(|(_, periods)| periods.clone()).unwrap_or_default()
    }

    fn read_wanted(&self) {
        let mut next = self.lock().wanted.first().copied();
        while let Some(volume) = next {
            let periods = self.backend.restorable(volume).unwrap_or_else(|error| {
                tracing::warn!(%volume, "cannot read the backup: {error:#}");
                self.of(volume)
            });
            let mut cache = self.lock();
            cache.known.insert(volume, (Instant::now(), periods));
            cache.wanted.remove(&volume);
            next = cache.wanted.range(volume..).next().or(cache.wanted.first()).copied();
            self.read.notify_all();
        }
    }
}
