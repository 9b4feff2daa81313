//! Every way in which the nodes of two groups can be down or cut off from the writer, played through
//! heartbeats and the decision. The writer is replaced when it lacks a quorum that a replica would have.

use std::time::Instant;

use registry::WriterHeard;

use super::*;
use crate::fixtures::{VOLUME, group, node, volume};
use crate::store::state::MemberRecord;

const NODES: [&str; 8] = ["a1", "a2", "b1", "b2", "c1", "c2", "a3", "b3"];
/// The members of each group, as indexes of [`NODES`].
const GROUPS: [[usize; 6]; 2] = [[0, 1, 2, 3, 4, 5], [0, 6, 2, 7, 4, 5]];
const STEP_MS: u64 = 200;
const FAULT_AT_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Fine,
    /// It works, but the writer does not reach it.
    Cut,
    /// It sends no heartbeats.
    Dead,
    /// It sends heartbeats and takes no writes.
    Full,
    /// It works, and has never heard the writer.
    Unknown,
}

fn has_quorums(nodes: &[Node], usable: &[Node]) -> bool {
    let count =
        |group: &[usize; 6]| group.iter().filter(|at| usable.contains(&nodes[**at])).count();
    GROUPS.iter().all(|group| count(group) >= types::WRITE_QUORUM)
}

/// What is decided so long after the nodes became as given, about a writer in this state, or a ready one that
/// is `silent` from then on, or has `never` been heard here.
fn decided(nodes: &[Node], state: &str, after_ms: u64) -> Step {
    let mut volume = volume();
    let mut second = group(1);
    second.members = GROUPS[1].map(|at| MemberRecord::new(&node(NODES[at]), 1)).into();
    volume.groups.push(second);
    let begun = Instant::now();
    let mut heartbeats = Heartbeats::new(begun);
    for now in (0..=FAULT_AT_MS + after_ms).step_by(STEP_MS as usize) {
        heartbeats.tick(begun + Duration::from_millis(now));
        if now <= FAULT_AT_MS {
            heartbeats.heard("w");
        }
        for (name, how) in NODES.iter().zip(nodes).filter(|_| now % 1_000 == 0) {
            if *how == Node::Unknown {
                heartbeats.told(name.parse().expect("valid"), &[], true);
                continue;
            }
            let how = if now > FAULT_AT_MS { *how } else { Node::Fine };
            let heard_ms_ago = if how == Node::Fine { 0 } else { now - FAULT_AT_MS };
            let connected = how != Node::Cut;
            let heard = WriterHeard { volume: VOLUME, epoch: 5, heard_ms_ago, connected };
            if how != Node::Dead {
                heartbeats.told(name.parse().expect("valid"), &[heard], how != Node::Full);
            }
        }
    }
    let beat = |name: &str, role, state: &str| InstanceHeartbeat {
        epoch: 5,
        state: state.to_owned(),
        ..InstanceHeartbeat::first(name.to_owned(), role, VOLUME)
    };
    let mut beats =
        [beat("w", InstanceRole::Writer, state), beat("r", InstanceRole::Replica, "ready")];
    beats[0].unanswered = state == "ready" && !has_quorums(nodes, &[Node::Fine]);
    heartbeats.heard("r");
    match state {
        "silent" | "never" => "ready".clone_into(&mut beats[0].state),
        _ => heartbeats.heard("w"),
    }
    let beats = beats.iter().skip(usize::from(state == "never"));
    decide(&Scene::new(&volume, beats, &heartbeats))
}

fn order(step: Step) -> Option<(String, Order)> {
    match step {
        Step::Tell { to, order, .. } => Some((to, order)),
        Step::Rest | Step::GiveUp { .. } => None,
    }
}

#[test]
fn a_writer_is_replaced_when_it_lacks_a_quorum_that_a_replica_would_have() {
    let mut replaced = 0;
    for number in 0..3u32.pow(8) {
        let down = if number % 2 == 0 { Node::Dead } else { Node::Full };
        let digit = |at| [Node::Fine, Node::Cut, down][(number / 3u32.pow(at) % 3) as usize];
        let nodes: Vec<Node> = (0..8).map(digit).collect();
        let helps = has_quorums(&nodes, &[Node::Fine, Node::Cut]);
        // Nodes that seem down may only be cut off from the control plane: three that work suffice.
        let first_is_cut = nodes[..6].iter().filter(|node| **node == Node::Cut).count() >= 3;
        let due = (helps && !has_quorums(&nodes, &[Node::Fine])) || first_is_cut;
        let retire = due.then(|| ("w".to_owned(), Order::Retire { epoch: 5 }));
        assert_eq!(order(decided(&nodes, "ready", 4_000)), retire, "{nodes:?}");
        if helps {
            let take_over = due.then(|| ("r".to_owned(), Order::TakeOver { epoch: 5 }));
            assert_eq!(order(decided(&nodes, "opening", 4_000)), take_over, "{nodes:?}");
        }
        replaced += u32::from(due);
    }
    assert!(replaced > 1_000, "only {replaced} failovers");
}

#[test]
fn a_writer_without_the_control_plane_is_replaced_once_a_later_group_has_ended_its_lease() {
    use Node::{Cut, Dead, Fine, Unknown};
    let take_over = Some(("r".to_owned(), Order::TakeOver { epoch: 5 }));
    for state in ["silent", "never"] {
        let later = [Fine, Fine, Fine, Fine, Cut, Fine, Cut, Cut];
        assert_eq!(decided(&later, state, 3_000), Step::Rest, "{state}");
        assert_eq!(order(decided(&later, state, 4_000)), take_over, "{state}");
        for (nodes, why) in [
            ([Fine, Fine, Fine, Fine, Fine, Fine, Cut, Cut], "it has its quorums"),
            ([Fine, Fine, Fine, Fine, Dead, Fine, Cut, Cut], "that node may still answer it"),
            ([Fine, Fine, Fine, Fine, Cut, Fine, Unknown, Unknown], "it may not know that group"),
            ([Dead, Dead, Fine, Dead, Cut, Fine, Cut, Cut], "another writer would wait, too"),
        ] {
            assert_eq!(decided(&nodes, state, 9_000), Step::Rest, "{state}: {why}");
        }
    }
}

#[test]
fn a_short_outage_replaces_no_writer() {
    use Node::{Cut, Dead, Fine};
    for nodes in [
        [Dead, Cut, Fine, Cut, Fine, Fine, Fine, Fine],
        [Fine, Fine, Fine, Fine, Cut, Fine, Cut, Cut],
    ] {
        assert_eq!(decided(&nodes, "ready", 2_800), Step::Rest, "{nodes:?}");
        assert_ne!(decided(&nodes, "ready", 3_000), Step::Rest, "{nodes:?}");
    }
}
