//! Where a new group's six segments go: two in each of three zones, by free space and at random. Pure.

use std::collections::BTreeMap;

use types::{Az, COPIES, NodeId, ZONES};

use crate::policy::pool::{CROWDED, Candidate};
use crate::store::state::GroupKey;

/// Segments of one group in one zone.
const COPIES_PER_ZONE: usize = COPIES / ZONES;

/// Disks whose used shares are nearer than this count as equally full.
const EQUALLY_FULL: f64 = 0.05;
/// Up to so many nodes are all compared.
const FEW: usize = 3;

/// Draws that are the same for the same group, so that decisions can be repeated.
pub(crate) struct Dice(u64);

impl Dice {
    pub fn of((volume, group): GroupKey, membership_epoch: u64) -> Dice {
        Dice(
            (volume.0 as u64)
                ^ (volume.0 >> 64) as u64
                ^ (u64::from(group) << 20)
                ^ membership_epoch << 52,
        )
    }

    /// From zero to below one (SplitMix64).
    pub fn draw(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// Lower is better: living before silent, and room before none.
fn rank(node: &Candidate) -> (bool, bool) {
    (!node.alive, node.fullness() >= CROWDED)
}

/// The emptier of two nodes, or else the one with fewer segments for its size.
fn better<'a>(one: &'a Candidate, other: &'a Candidate) -> &'a Candidate {
    let order = match (one.fullness() - other.fullness()).abs() > EQUALLY_FULL {
        true => one.fullness().total_cmp(&other.fullness()),
        // Equal disks differ by what the file system keeps for itself.
        false if (one.capacity / other.capacity - 1.0).abs() < 0.01 => {
            one.segments.cmp(&other.segments)
        }
        false => one.density(1).total_cmp(&other.density(1)),
    };
    if order.then(one.node.cmp(&other.node)).is_le() { one } else { other }
}

/// One of these nodes: the better of two that are drawn by their free space (rule C340). Always taking the best would give a
/// new node all new groups, and every node the same few peers.
pub(crate) fn choose<'a>(
    nodes: impl Iterator<Item = &'a Candidate>,
    dice: &mut Dice,
) -> Option<&'a Candidate> {
    let mut nodes: Vec<&Candidate> = nodes.collect();
    let best = nodes.iter().map(|node| rank(node)).min()?;
    nodes.retain(|node| rank(node) == best);
    if nodes.len() <= FEW {
        return nodes.into_iter().reduce(better);
    }
    let free = |node: &Candidate| (node.capacity - node.used).max(1.0);
    let mut draw = || {
        let mut left = dice.draw() * nodes.iter().map(|node| free(node)).sum::<f64>();
        let drawn = nodes.iter().position(|node| {
            left -= free(node);
            left < 0.0
        });
        nodes.swap_remove(drawn.unwrap_or(0))
    };
    Some(better(draw(), draw()))
}

/// Chooses six nodes, ordered by zone and name.
///
/// A silent node is still chosen where its zone has no other: a group works with four of its six.
///
/// # Errors
/// A sentence that says what is registered and what is missing.
pub(crate) fn place(candidates: &[&Candidate], dice: &mut Dice) -> Result<Vec<NodeId>, String> {
    let mut zones: BTreeMap<Az, Vec<&Candidate>> = BTreeMap::new();
    for candidate in candidates {
        zones.entry(candidate.az).or_default().push(candidate);
    }
    let mut chosen: Vec<[&Candidate; COPIES_PER_ZONE]> = Vec::new();
    for nodes in zones.values() {
        let first = choose(nodes.iter().copied(), dice);
        let others =
            nodes.iter().copied().filter(|node| first.is_none_or(|first| first.node != node.node));
        chosen.extend(first.zip(choose(others, dice)).map(<[_; 2]>::from));
    }
    if chosen.len() < ZONES {
        return Err(too_few(candidates));
    }
    chosen.sort_by_key(|nodes| {
        let count = |is: fn(&Candidate) -> bool| nodes.iter().filter(|node| is(node)).count();
        (
            count(|node| rank(node).0),
            count(|node| rank(node).1),
            nodes[0].segments + nodes[1].segments,
        )
    });
    let mut places: Vec<_> =
        chosen[..ZONES].iter().flatten().map(|node| (node.az, node.node)).collect();
    places.sort_unstable();
    Ok(places.into_iter().map(|(_, node)| node).collect())
}

fn too_few(candidates: &[&Candidate]) -> String {
    let mut zones: BTreeMap<Az, Vec<NodeId>> = BTreeMap::new();
    for candidate in candidates {
        zones.entry(candidate.az).or_default().push(candidate.node);
    }
    let listed = zones.iter().map(|(az, nodes)| {
        let names: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
        format!("{az}: {}", names.join(" "))
    });
    let listed = listed.collect::<Vec<_>>().join("; ");
    let listed = if listed.is_empty() { "none".to_owned() } else { listed };
    format!(
        "too few nodes: a volume needs two in each of three zones (registered: {listed}); start \
         the missing ones with `sixfold node`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(node: &str, segments: usize) -> Candidate {
        Candidate {
            node: node.parse().expect("valid"),
            az: node[..1].parse().expect("valid"),
            alive: true,
            segments,
            capacity: 100.0,
            used: 0.0,
            load: 0.0,
            is_measured: true,
            arriving: Default::default(),
            leaving: Default::default(),
        }
    }

    fn place(nodes: &[Candidate]) -> Result<Vec<NodeId>, String> {
        super::place(&nodes.iter().collect::<Vec<_>>(), &mut Dice(1))
    }

    #[test]
    fn a_crowded_disk_is_taken_only_when_its_zone_has_no_other() {
        let mut nodes = ["a1", "a2", "a3", "b1", "b2", "c1", "c2"].map(|node| candidate(node, 9));
        (nodes[0].used, nodes[0].segments, nodes[3].used) = (86.0, 0, 99.0);
        nodes[1..3].iter_mut().for_each(|node| node.used = 84.0);
        assert_eq!(names(&place(&nodes).expect("enough")), "a2 a3 b1 b2 c1 c2");
    }

    fn names(nodes: &[NodeId]) -> String {
        nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn six_nodes_in_three_zones_are_all_taken() {
        let six = ["c2", "a1", "b1", "a2", "c1", "b2"].map(|node| candidate(node, 0));
        assert_eq!(names(&place(&six).expect("enough")), "a1 a2 b1 b2 c1 c2");
    }

    #[test]
    fn the_idle_are_taken_before_the_loaded_and_the_living_before_the_silent() {
        let mut nodes: Vec<Candidate> = ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2"]
            .iter()
            .map(|node| candidate(node, usize::from(*node == "a1")))
            .collect();
        nodes.iter_mut().filter(|n| n.node.as_str() == "b1").for_each(|n| n.alive = false);
        assert_eq!(names(&place(&nodes).expect("enough")), "a2 a3 b2 b3 c1 c2");
    }

    #[test]
    fn a_silent_node_is_taken_when_its_zone_has_no_other() {
        let mut six = ["a1", "a2", "b1", "b2", "c1", "c2"].map(|node| candidate(node, 0));
        six.iter_mut().for_each(|node| node.alive = node.node.as_str() != "c2");
        assert_eq!(place(&six).expect("enough").len(), 6);
    }

    #[test]
    fn six_nodes_in_two_zones_are_too_few_and_the_sentence_lists_them() {
        let nodes = ["a1", "a2", "a3", "b1", "b2", "b3"].map(|node| candidate(node, 0));
        let sentence = place(&nodes).expect_err("two zones only");
        assert!(sentence.contains("a: a1 a2 a3; b: b1 b2 b3"), "{sentence}");
        assert!(place(&[]).expect_err("nothing").contains("registered: none"));
    }
}
