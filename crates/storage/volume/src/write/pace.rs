//! The pace of bulk writes, from what the nodes ask for (rule D53). Pure: instants come in.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::NodeId;

/// A node repeats its request with every acknowledgement, and is probed at least four times a second.
const VALID_FOR: Duration = Duration::from_secs(1);
/// So many nodes are left behind if they ask for more than [`SLOWEST_FOR_FEW`]: one zone's share of a group.
const FEW: usize = 2;
const SLOWEST_FOR_FEW: Duration = Duration::from_millis(250);
/// No request slows a load below this.
const SLOWEST: Duration = Duration::from_secs(1);

/// Each node's latest request.
#[derive(Debug, Default)]
pub(super) struct Requests(BTreeMap<NodeId, (Duration, Instant)>);

impl Requests {
    pub(super) fn note(&mut self, node: NodeId, pace: Duration, now: Instant) {
        self.0.insert(node, (pace, now));
    }

    /// The least time for each MiB.
    pub(super) fn pace(&mut self, now: Instant, is_suspect: impl Fn(NodeId) -> bool) -> Duration {
        self.0.retain(|node, (pace, at)| {
            !pace.is_zero() && now < *at + VALID_FOR && !is_suspect(*node)
        });
        let mut paces: Vec<Duration> = self.0.values().map(|(pace, _)| *pace).collect();
        paces.sort_unstable_by(|one, other| other.cmp(one));
        let nth = |index: usize| paces.get(index).copied().unwrap_or_default();
        nth(0).min(SLOWEST_FOR_FEW).max(nth(FEW)).min(SLOWEST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_node_sets_the_pace_unless_few_are_very_slow_or_suspect_or_silent() {
        let now = Instant::now();
        let pace = |asked: &[u64], later, suspect: &str| {
            let mut requests = Requests::default();
            for (name, milliseconds) in ["a", "b", "c"].iter().zip(asked) {
                requests.note(
                    name.parse().expect("a name"),
                    Duration::from_millis(*milliseconds),
                    now,
                );
            }
            requests.pace(now + later, |node| node.as_str() == suspect).as_millis()
        };
        for (asked, expected) in [
            (&[][..], 0),
            (&[5, 30, 0], 30),
            (&[400, 400], 250),
            (&[400, 390, 400], 390),
            (&[9_000; 3], 1000),
        ] {
            assert_eq!(pace(asked, Duration::ZERO, ""), expected, "{asked:?}");
        }
        assert_eq!(pace(&[5, 30], Duration::ZERO, "b"), 5);
        assert_eq!(pace(&[5, 30], VALID_FOR, ""), 0);
    }
}
