//! When a node is asked again what it has not answered (rule V330).
//!
//! A few questions are repeated at every tick. With many, the nodes are probably working through them, and
//! repeating them would only add to the queues.

use std::collections::{BTreeMap, BTreeSet};

use types::NodeId;

/// Up to so many open questions, to all nodes together, are repeated at every tick.
const FEW: usize = 256;
/// Ticks without an answer after which more are repeated. The wait doubles, up to the second number.
const QUIET_TICKS: u32 = 4;
const QUIET_TICKS_MAX: u32 = 32;

/// For each node, the ticks since its last answer.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<NodeId, u32>);

impl Repeats {
    pub(super) fn heard(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Counts a tick. `owing` has a node once for each open question; returns those to ask again.
    pub(super) fn tick(&mut self, owing: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let mut count = 0;
        let mut nodes: BTreeSet<NodeId> = owing.inspect(|_| count += 1).collect();
        nodes.retain(|node| {
            let quiet = self.0.entry(*node).or_default();
            *quiet += 1;
            let has_waited = quiet.is_power_of_two() || quiet.is_multiple_of(QUIET_TICKS_MAX);
            count <= FEW || (*quiet >= QUIET_TICKS && has_waited)
        });
        nodes
    }
}
