//! Moves a node's segments to other nodes of its zone.

use std::time::Instant;

use anyhow::Context as _;
use registry::{Client, Duty, NodeInfo, VolumeInfo};
use types::NodeId;

use super::closed;
use super::pace::{POLL_EVERY, REPORT_EVERY};
use crate::Progress;

/// Marks the node as draining or lost, and waits until it has no segment left.
pub fn evacuate(
    client: &Client,
    name: NodeId,
    duty: Duty,
    progress: &dyn Progress,
) -> anyhow::Result<NodeInfo> {
    let mut node = client.set_duty(name, duty)?;
    let mut told: Option<Instant> = None;
    let is_on_node = |volume: &VolumeInfo| {
        volume.groups.iter().flat_map(|group| &group.members).any(|member| member.node == name)
    };
    while node.segments > 0 {
        if told.is_none_or(|told| told.elapsed() >= REPORT_EVERY) {
            let note = client.status().map(|status| closed::note(&status, is_on_node));
            let note = note.unwrap_or_default();
            progress.say(&format!("{name}: {} segments left to move{note}", node.segments));
            told = Some(Instant::now());
        }
        std::thread::sleep(POLL_EVERY);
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
