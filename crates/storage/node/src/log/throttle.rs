//! Whether writers and peers wait for background work that they have outrun (rule N16).

use std::time::{Duration, Instant};

use crate::shared::Shared;

/// Between two looks at the backlog, unless [`LOOK_BYTES`] come sooner.
const LOOK: Duration = Duration::from_millis(50);
const LOOK_BYTES: usize = 2 << 20;

/// See the module's description.
pub(crate) struct Throttle {
    /// Background work is held, so that nobody can wait for it.
    is_off: bool,
    next_look: Instant,
    /// Bytes of parts since the last look; `None` if no batch has come.
    taken: Option<usize>,
    stops_writers: bool,
    stops_peers: bool,
    /// [`segstore::Store::backlog`] at the last look, or the followers' if that is higher.
    pub(crate) backlog: f64,
}

impl Throttle {
    pub(crate) fn new(is_off: bool) -> Throttle {
        let next_look = Instant::now();
        Throttle {
            is_off,
            next_look,
            taken: None,
            stops_writers: false,
            stops_peers: false,
            backlog: 0.0,
        }
    }

    /// A batch has come, from a writer or from a peer.
    pub(crate) fn note(&mut self, bytes: usize) {
        *self.taken.get_or_insert(0) += bytes;
    }

    /// Whether writers are not read from.
    pub(crate) fn stops_writers(&self) -> bool {
        self.stops_writers
    }

    /// Whether not even gaps are filled.
    pub(crate) fn stops_peers(&self) -> bool {
        self.stops_peers
    }

    /// When to look again though nothing comes.
    pub(crate) fn due(&self) -> Option<Instant> {
        (self.stops_writers || self.backlog > 0.0).then_some(self.next_look)
    }

    /// Looks at the backlog if it is time to; true if writers may go on again.
    pub(crate) fn look(&mut self, shared: &Shared, now: Instant) -> bool {
        let is_much = self.taken.is_some_and(|bytes| bytes >= LOOK_BYTES);
        let is_time = now >= self.next_look && (self.taken.is_some() || self.due().is_some());
        if !is_much && !is_time {
            return false;
        }
        (self.next_look, self.taken) = (now + LOOK, None);
        if is_much {
            shared.wake_background();
        }
        self.backlog = if self.is_off {
            0.0
        } else {
            shared.store.backlog().max(shared.followers.backlog(now))
        };
        shared.metrics.backlog_percent.set((self.backlog * 100.0) as i64);
        let is_behind = !self.is_off && shared.store.is_behind();
        self.stops_peers = is_behind && shared.store.is_flush_behind();
        if std::mem::replace(&mut self.stops_writers, is_behind) == is_behind {
            return false;
        }
        if is_behind {
            shared.metrics.writer_waits.inc();
            tracing::warn!("throttling writes: flush or segment copy is too far behind");
        } else {
            tracing::info!("flush backlog cleared; writes are no longer throttled");
        }
        !is_behind
    }
}
