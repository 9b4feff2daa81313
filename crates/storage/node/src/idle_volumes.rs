//! Moves the low-water mark of volumes without a writer, so that their segments are compacted and encrypted too (rule
//! N26), and ends the holds of abandoned scans (N320).
//!
//! The durable point that becomes the mark is noted long before the control plane is asked about replicas. Whoever
//! starts to read after that answer reads at or above it, however late the answer is acted on.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::{Duration, Instant};

use registry::{Client, IdleVolume};
use types::{Lsn, SegmentId};

use crate::net::channels::{LOG_LOOP, Mail, Post};
use crate::shared::Shared;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A reader without a hold has this long. Without a writer there is no load that would gain from less.
const DURABLE_FOR: Duration = Duration::from_secs(8);

/// The segments whose mark is below their durable point: that point, and since when it has stood still.
#[derive(Debug, Default)]
struct Waiting(BTreeMap<SegmentId, (Lsn, Instant)>);

impl Waiting {
    /// Takes the segments as they are now; returns those whose durable point is old enough.
    fn update(&mut self, segments: &[(SegmentId, Lsn)], now: Instant) -> Vec<(SegmentId, Lsn)> {
        let note = |&(id, durable): &(SegmentId, Lsn)| {
            let known = self.0.get(&id).filter(|(before, _)| *before == durable);
            (id, known.copied().unwrap_or((durable, now)))
        };
        self.0 = segments.iter().map(note).collect();
        let old = self.0.iter().filter(|(_, (_, since))| now - *since >= DURABLE_FOR);
        old.map(|(id, (durable, _))| (*id, *durable)).collect()
    }
}

/// The new marks of those segments that belong to idle volumes.
fn marks(segments: &[(SegmentId, Lsn)], idle: &[IdleVolume]) -> Vec<(SegmentId, Lsn)> {
    let holds: BTreeMap<_, _> = idle.iter().map(|idle| (idle.volume, idle.hold)).collect();
    let mark = |&(id, durable): &(SegmentId, Lsn)| {
        Some((id, holds.get(&id.volume)?.map_or(durable, |hold| hold.min(durable))))
    };
    segments.iter().filter_map(mark).collect()
}

/// Runs until the node stops. Nobody waits for it, so it does not keep the store open.
pub(crate) fn run(shared: &Weak<Shared>, post: &Post, control: &Client) {
    let running = || shared.upgrade().filter(|shared| !shared.stopping());
    let look = || {
        let shared = running()?;
        shared.scan_holds.sweep(&shared.store);
        Some(shared.above_low_water())
    };
    let mut waiting = Waiting::default();
    while let Some(segments) = look() {
        let due = waiting.update(&segments, Instant::now());
        if !due.is_empty() {
            match control.idle_volumes().map(|idle| marks(&due, &idle)) {
                Ok(marks) if marks.is_empty() => {}
                // If the queue is full, they are found again at the next look.
                Ok(marks) => drop(post.post(LOG_LOOP, Mail::LowWater(marks))),
                Err(error) => tracing::debug!(%error, "cannot ask which volumes are idle"),
            }
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use types::{GroupId, VolumeId};

    use super::*;

    fn segment(volume: u128) -> SegmentId {
        SegmentId { volume: VolumeId(volume), group: GroupId(0) }
    }

    #[test]
    fn a_durable_point_counts_once_it_has_stood_still() {
        let (mut waiting, begun) = (Waiting::default(), Instant::now());
        let mut due = |durable, second| {
            waiting.update(&[(segment(1), Lsn(durable))], begun + Duration::from_secs(second))
        };
        assert!(due(100, 0).is_empty() && due(100, 7).is_empty());
        assert_eq!(due(100, 8), [(segment(1), Lsn(100))]);
        assert!(due(200, 9).is_empty() && due(200, 16).is_empty(), "a writer was back");
        assert_eq!(due(200, 17), [(segment(1), Lsn(200))]);
    }

    #[test]
    fn only_an_idle_volume_gets_a_mark_and_never_above_its_replicas() {
        let segments = [1, 2, 3, 4].map(|volume| (segment(volume), Lsn(100)));
        let idle = [(1, None), (2, Some(Lsn(40))), (3, Some(Lsn(500)))];
        let idle = idle.map(|(volume, hold)| IdleVolume::new(VolumeId(volume), hold));
        let expected = [(segment(1), Lsn(100)), (segment(2), Lsn(40)), (segment(3), Lsn(100))];
        assert_eq!(marks(&segments, &idle), expected);
    }
}
