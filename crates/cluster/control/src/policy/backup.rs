//! Which node archives which volume. Pure, and kept only in memory: archivers fence each other in the bucket, so two
//! for one volume are safe.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::{ArchiverStatus, BackupHeartbeat};
use types::{NodeId, VolumeId};

use crate::health::liveness::STALE_AFTER;

/// A new leader waits so long for the archivers that run already.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Archivers {
    began: Instant,
    heard: BTreeMap<NodeId, Instant>,
    assigned: BTreeMap<VolumeId, ArchiverStatus>,
}

impl Archivers {
    pub fn new(now: Instant) -> Archivers {
        Archivers { began: now, heard: BTreeMap::new(), assigned: BTreeMap::new() }
    }

    /// Takes a node's report; returns which of `volumes` (ascending) it is to archive.
    pub fn heartbeat(
        &mut self,
        beat: BackupHeartbeat,
        volumes: &[VolumeId],
        now: Instant,
    ) -> Vec<VolumeId> {
        let node = beat.node;
        self.heard.insert(node, now);
        self.heard.retain(|_, at| now.duration_since(*at) < STALE_AFTER);
        for status in beat.archivers.into_iter().filter(|status| status.node == node) {
            if self.assigned.get(&status.volume).is_none_or(|known| known.node == node) {
                self.assigned.insert(status.volume, status);
            }
        }
        let heard = &self.heard;
        self.assigned.retain(|volume, status| {
            heard.contains_key(&status.node) && volumes.binary_search(volume).is_ok()
        });
        if now.duration_since(self.began) >= REPORTED_WITHIN {
            let mut loads: BTreeMap<NodeId, usize> = heard.keys().map(|node| (*node, 0)).collect();
            self.assigned.values().for_each(|status| *loads.entry(status.node).or_default() += 1);
            for volume in volumes {
                self.assigned.entry(*volume).or_insert_with(|| {
                    let least = loads.iter().min_by_key(|(of, load)| (**load, **of != node));
                    let chosen = least.map_or(node, |(node, _)| *node);
                    *loads.entry(chosen).or_default() += 1;
                    ArchiverStatus::new(*volume, chosen)
                });
            }
        }
        let own = self.assigned.values().filter(|status| status.node == node);
        own.map(|status| status.volume).collect()
    }

    /// Whether the volume's archiver waits for the writer of this epoch to announce its durable point.
    pub fn awaits(&self, volume: VolumeId, epoch: u64) -> bool {
        self.assigned.get(&volume).is_some_and(|status| status.unannounced_in == Some(epoch))
    }

    /// The last report of each assigned archiver.
    pub fn statuses(&self) -> Vec<ArchiverStatus> {
        self.assigned.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_stay_where_they_run_are_spread_and_move_from_silent_nodes() {
        let (start, [one, two]) = (Instant::now(), [VolumeId(1), VolumeId(2)]);
        let mut archivers = Archivers::new(start);
        let mut beat = |node: &str, running: &[VolumeId], second: u64| {
            let node = node.parse().expect("a name");
            let running = running.iter().map(|volume| ArchiverStatus::new(*volume, node));
            let beat = BackupHeartbeat { node, archivers: running.collect() };
            archivers.heartbeat(beat, &[one, two], start + Duration::from_secs(second))
        };
        assert_eq!(beat("a1", &[], 0), [], "a new leader first waits for reports");
        assert_eq!(beat("b1", &[two, VolumeId(9)], 1), [two]);
        assert_eq!(beat("b1", &[two], 2), [two]);
        assert_eq!(beat("a1", &[], 3), [one]);
        assert_eq!(beat("a1", &[one], 7), [one, two]);
        assert_eq!(beat("b1", &[two], 8), []);
    }
}
