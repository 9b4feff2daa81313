//! The pace that this node asks of bulk writers (rule N28): the least time for each MiB of their log. Pure.
//!
//! It rises with the flush backlog, so a load settles at the speed of the flushes and the node never has to stop
//! reading. While other volumes commit, it also keeps most of the log thread's time free for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::VolumeId;

/// The pace at half of the backlog. It rises ever more steeply from there, up to the slowest.
const HALFWAY: Duration = Duration::from_millis(40);
const SLOWEST: Duration = Duration::from_secs(1);
/// A batch of this size is part of a load; a smaller one is taken for a commit.
const BULK_BYTES: usize = 32 << 10;
/// Beside another volume's commits, a load gets one part in so many of the log thread's time.
const SHARE: u32 = 4;
/// The slowest pace for that reason.
const SLOWEST_SHARED: Duration = Duration::from_millis(100);
/// A volume counts as committing for so long after a commit.
const COMMITTING: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Pacing {
    commits: BTreeMap<VolumeId, Instant>,
    /// Bytes of loads in this turn.
    bulk_bytes: usize,
    /// The log thread's time for each MiB of a load, as a moving average.
    cost: Duration,
}

impl Pacing {
    /// A writer's batch has come, with so many bytes of parts.
    pub(crate) fn note(&mut self, volume: VolumeId, bytes: usize, now: Instant) {
        if bytes >= BULK_BYTES {
            self.bulk_bytes += bytes;
        } else if bytes > 0 {
            self.commits.insert(volume, now);
        }
    }

    pub(crate) fn end_turn(&mut self, begun: Instant, now: Instant) {
        self.commits.retain(|_, at| now < *at + COMMITTING);
        if let bytes @ 1.. = std::mem::take(&mut self.bulk_bytes) {
            let cost = (now - begun).mul_f64(f64::from(1 << 20) / bytes as f64);
            self.cost = (self.cost * 15 + cost.min(SLOWEST_SHARED)) / 16;
        }
    }

    /// The pace for a volume, when [`segstore::Store::backlog`] is at `backlog`.
    pub(crate) fn of(&self, volume: VolumeId, backlog: f64) -> Duration {
        let for_flushes =
            HALFWAY.mul_f64(2.0 * backlog.powi(2) / (1.0 - backlog).max(0.01)).min(SLOWEST);
        if self.commits.keys().any(|other| *other != volume) {
            return for_flushes.max((self.cost * SHARE).min(SLOWEST_SHARED));
        }
        for_flushes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOADING: VolumeId = VolumeId(1);

    #[test]
    fn the_pace_rises_with_the_backlog() {
        let pace = |backlog| Pacing::default().of(LOADING, backlog).as_millis();
        assert_eq!([0.0, 0.25, 0.5, 0.75, 1.0].map(pace), [0, 6, 40, 180, 1000]);
    }

    #[test]
    fn a_load_leaves_time_only_while_another_volume_commits() {
        let (mut pacing, begun) = (Pacing::default(), Instant::now());
        for _ in 0..200 {
            pacing.note(LOADING, 1 << 20, begun);
            pacing.end_turn(begun, begun + Duration::from_micros(5_100));
        }
        pacing.note(LOADING, 100, begun);
        pacing.note(VolumeId(2), 0, begun);
        assert_eq!(pacing.of(LOADING, 0.0), Duration::ZERO);
        pacing.note(VolumeId(2), 100, begun);
        assert_eq!(pacing.of(LOADING, 0.0).as_millis(), 20);
        pacing.end_turn(begun, begun + COMMITTING);
        assert_eq!(pacing.of(LOADING, 0.0), Duration::ZERO);
    }
}
