//! Moves a node's segments to other nodes of its zone.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::Context as _;
use input::{plural, size};
use registry::balance::{Balance, NODE_ROOM_BYTES, NodeBalance};
use registry::{Client, ControlStatus, Duty, GroupInfo, NodeInfo, VolumeInfo, is_unfinished};
use runtime::Age as _;
use types::NodeId;

use super::closed;
use crate::Progress;
use crate::pace::{REPORT_EVERY, rest};

/// Marks the node as draining or lost, and waits until it has no segment left, except those of unfinished volumes.
pub fn evacuate(
    client: &Client,
    name: NodeId,
    duty: Duty,
    progress: &dyn Progress,
) -> anyhow::Result<NodeInfo> {
    let mut node = client.set_duty(name, duty)?;
    let mut told: Option<Instant> = None;
    let is_on_node = |volume: &VolumeInfo| groups_on(volume, name).next().is_some();
    while node.segments > 0 {
        let begun = runtime::now();
        if told.is_none_or(|told| told.age() >= REPORT_EVERY) {
            let mut note = String::new();
            if let Ok(status) = client.status() {
                let unfinished = unfinished_on(&status, name);
                if can_leave(&status, name) {
                    progress.warn(&format!(
                        "{name} still has copies of {unfinished}. They move when the command that makes such a \
                         volume has ended; if it was interrupted, repeat it or run `sixfold volume delete`"
                    ));
                    break;
                }
                note = closed::note(&status, is_on_node);
                let dependencies = client.health().unwrap_or_default().dependencies;
                let held = status.volumes.iter().filter(|volume| is_on_node(volume));
                let held: BTreeSet<_> = held.map(|volume| volume.id).collect();
                for dependency in dependencies.iter().filter(|of| held.contains(&of.volume)) {
                    note += &format!("\n  only a local copy takes a slot, and {dependency}");
                }
                if !unfinished.is_empty() {
                    note += &format!("\n  unfinished: {unfinished}");
                }
            }
            note.extend(client.balance().ok().and_then(|balance| crowded_note(&balance, &node)));
            progress
                .say(&format!("{name}: {} left to move{note}", plural(node.segments, "segment")));
            told = Some(runtime::now());
        }
        rest(begun.age());
        let nodes = client.topology()?.nodes;
        let found = nodes.into_iter().find(|node| node.name == name);
        node = found.with_context(|| format!("node {name} is no longer registered"))?;
        anyhow::ensure!(
            node.duty == duty,
            "another command cancelled or changed the move of {name}; see `sixfold node list`"
        );
    }
    Ok(node)
}

/// A further progress line that names the nearly full nodes that a node's segments go to, or could go to.
fn crowded_note(balance: &Balance, node: &NodeInfo) -> Option<String> {
    let others =
        balance.nodes.iter().filter(|other| other.az == node.az && other.name != node.name);
    let targets = balance.moving.iter().filter(|one| one.from == node.name).map(|one| one.to);
    let targets: BTreeSet<NodeId> = targets.collect();
    let describe = |other: &NodeBalance| {
        let (used, capacity) = other.used_bytes.zip(other.capacity_bytes)?;
        let free = capacity.saturating_sub(used);
        let largest = balance.moving.iter().filter(|one| one.to == other.name).map(|one| one.bytes);
        let is_short = free < (capacity / 10).max(NODE_ROOM_BYTES + largest.max().unwrap_or(0));
        is_short.then(|| format!("{} ({} free)", other.name, size::format(free)))
    };
    let waited_for = others.filter(|other| targets.is_empty() || targets.contains(&other.name));
    let crowded: Vec<_> = waited_for.filter_map(describe).collect();
    (!crowded.is_empty()).then(|| {
        format!(
            "\n  nearly full: {}; free space there, or add a node to zone {}",
            crowded.join(", "),
            node.az
        )
    })
}

fn groups_on(volume: &VolumeInfo, node: NodeId) -> impl Iterator<Item = &GroupInfo> {
    volume.groups.iter().filter(move |group| group.members.iter().any(|member| member.node == node))
}

/// The names of the unfinished volumes that have a copy on the node.
fn unfinished_on(status: &ControlStatus, node: NodeId) -> String {
    let unfinished = status.volumes.iter().filter(|volume| is_unfinished(&volume.name));
    let held = unfinished.filter(|volume| groups_on(volume, node).next().is_some());
    held.map(|volume| volume.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Whether the node has segments, but only of unfinished volumes that keep a write quorum on the nodes that stay
/// (rule O300). Only a writer hands a slot over, and they may never get one.
fn can_leave(status: &ControlStatus, node: NodeId) -> bool {
    let info = |name: NodeId| status.nodes.iter().find(|known| known.name == name);
    let keeps_quorum = |group: &&GroupInfo| {
        let members = group.members.iter().filter_map(|member| info(member.node));
        quorum::can_write(members.filter(|member| member.duty == Duty::Serving).count())
    };
    let unfinished = status.volumes.iter().filter(|volume| is_unfinished(&volume.name));
    let spare = unfinished.flat_map(|volume| groups_on(volume, node)).filter(keeps_quorum).count();
    spare > 0 && info(node).is_some_and(|info| info.segments == spare)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ID: &str = "00000000000000000000000000000001";
    const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

    /// Volumes of one group each, on six nodes of which the first few are draining.
    fn status(volumes: &[&str], draining: usize) -> ControlStatus {
        let members = NODES
            .map(|name| json!({"node": name, "az": &name[..1], "address": "", "incarnation": ID}));
        let nodes = NODES.map(|name| {
            json!({
                "name": name, "az": &name[..1], "address": "", "incarnation": ID, "pid": 1,
                "seen_ms_ago": 800, "segments": volumes.len()
            })
        });
        let volume = |name: &&str| {
            json!({
                "cluster": ID, "id": ID, "name": name, "epoch": 0, "timeline": 0, "geometry_epoch": 1,
                "group_bytes": 1, "initialized": false, "writer": null,
                "groups": [{"id": 0, "membership_epoch": 2, "members": members, "joining": []}]
            })
        };
        let volumes: Vec<_> = volumes.iter().map(volume).collect();
        let status =
            json!({"cluster": ID, "pid": 1, "nodes": nodes, "volumes": volumes, "instances": []});
        let mut status: ControlStatus = serde_json::from_value(status).expect("a status");
        status.nodes.iter_mut().take(draining).for_each(|node| node.duty = Duty::Draining);
        status
    }

    #[test]
    fn a_nearly_full_node_of_the_zone_is_named() {
        let note = |capacity: u64, free: u64| {
            let node = |name: &str, free: u64| json!({"name": name, "az": &name[..1], "segments": 0, "capacity_bytes": capacity << 20, "used_bytes": (capacity - free) << 20});
            let nodes = [node("a1", 1), node("a3", free), node("b3", 1)];
            let balance = json!({"paused": false, "nodes": nodes, "moving": [], "planned": [], "completed": 0});
            crowded_note(&serde_json::from_value(balance).expect("valid"), &status(&[], 1).nodes[0])
        };
        assert_eq!((note(2000, 500), note(100, 70)), (None, None));
        assert!(
            note(2000, 150).is_some_and(|note| note.contains("nearly full: a3 (150MB free); "))
        );
        assert!(note(100, 40).is_some_and(|note| note.contains("a3 (40MB free)")), "a small disk");
    }

    #[test]
    fn a_node_leaves_the_copies_of_unfinished_volumes_behind_unless_they_need_it() {
        let node = "a1".parse().expect("a name");
        let both = status(&["copy.cloning", "old.restoring"], 2);
        assert!(can_leave(&both, node));
        assert_eq!(unfinished_on(&both, node), "copy.cloning, old.restoring");
        assert!(!can_leave(&status(&["copy.cloning", "main"], 1), node));
        assert!(!can_leave(&status(&["old.restoring"], 3), node));
        assert!(!can_leave(&status(&[], 1), node));
    }
}
