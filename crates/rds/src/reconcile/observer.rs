//! Turns changes between two turns into events, whatever caused them.

use std::collections::BTreeMap;

use registry::{Client, ClusterStatus, DbState, InstanceStatus, NodeInfo};

use crate::model::events::Source;

/// A node that is silent for longer is down.
const SILENT_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Observer {
    /// `None` before the first turn.
    clusters: Option<Vec<ClusterStatus>>,
    /// The last writer of each cluster, by its id.
    writers: BTreeMap<u64, String>,
    /// Whether each node is down, and whether it is receiving segments.
    nodes: BTreeMap<String, (bool, bool)>,
}

impl Observer {
    pub fn observe(&mut self, control: &Client, clusters: &[ClusterStatus], nodes: &[NodeInfo]) {
        nodes.iter().for_each(|node| self.observe_node(control, node));
        clusters.iter().for_each(|status| self.observe_writer(control, status));
        let Some(before) = self.clusters.replace(clusters.to_vec()) else { return };
        for now in clusters {
            observe_cluster(
                control,
                before.iter().find(|old| old.cluster.id == now.cluster.id),
                now,
            );
        }
        for old in
            before.iter().filter(|old| clusters.iter().all(|now| now.cluster.id != old.cluster.id))
        {
            self.writers.remove(&old.cluster.id);
            Source::cluster(&old.cluster.name).record(control, "deletion", "DB cluster deleted");
        }
    }

    fn observe_writer(&mut self, control: &Client, status: &ClusterStatus) {
        let writes = |of: &&InstanceStatus| of.is_writer && of.state == DbState::Available;
        let Some(writer) = status.instances.iter().find(writes) else { return };
        if self
            .writers
            .insert(status.cluster.id, writer.name.clone())
            .is_some_and(|old| old != writer.name)
        {
            let message = format!("Completed failover to DB instance {}", writer.name);
            Source::cluster(&status.cluster.name).record(control, "failover", &message);
        }
    }

    fn observe_node(&mut self, control: &Client, node: &NodeInfo) {
        // A new control leader has not heard from any node yet.
        let Some(silence) = node.seen_ms_ago else { return };
        let now @ (is_down, is_filling) = (silence > SILENT_MS, node.filling > 0);
        let Some((was_down, was_filling)) = self.nodes.insert(node.name.to_string(), now) else {
            return;
        };
        let (source, zone) = (Source::node(node.name.as_str()), node.az);
        match (was_down, is_down) {
            (false, true) => {
                source.record(control, "failure", &format!("Storage node in zone {zone} is down"))
            }
            (true, false) => {
                source.record(control, "recovery", &format!("Storage node in zone {zone} is back"))
            }
            _ => {}
        }
        match (was_filling, is_filling) {
            (false, true) => source.record(
                control,
                "recovery",
                "Started copying segments to replace another node",
            ),
            (true, false) => source.record(control, "recovery", "Stopped copying segments"),
            _ => {}
        }
    }
}

fn observe_cluster(control: &Client, old: Option<&ClusterStatus>, now: &ClusterStatus) {
    let cluster = &now.cluster.name;
    if let Some((category, message)) =
        change(old.map(|old| old.state), now.state, now.problem.as_deref())
    {
        Source::cluster(cluster).record(control, category, &format!("DB cluster {message}"));
    }
    let before = old.map_or(&[][..], |old| &old.instances);
    for instance in &now.instances {
        let old = before.iter().find(|old| old.name == instance.name).map(|old| old.state);
        if let Some((category, message)) = change(old, instance.state, instance.problem.as_deref())
        {
            Source::instance(cluster, &instance.name).record(
                control,
                category,
                &format!("DB instance {message}"),
            );
        }
    }
    for gone in before.iter().filter(|old| now.cluster.instance(&old.name).is_none()) {
        Source::instance(cluster, &gone.name).record(control, "deletion", "DB instance deleted");
    }
}

/// The category and the end of the message for a new state.
fn change(
    old: Option<DbState>,
    now: DbState,
    problem: Option<&str>,
) -> Option<(&'static str, String)> {
    let (category, message) = match (old, now) {
        _ if old == Some(now) => return None,
        (None | Some(DbState::Creating), DbState::Available) => ("creation", "created"),
        (Some(DbState::Modifying), DbState::Available) => {
            ("configuration change", "has applied its changes")
        }
        (_, DbState::Available) => ("availability", "started"),
        (Some(DbState::Available), DbState::Starting) => {
            ("availability", "is not accepting connections")
        }
        (_, DbState::Stopped) => ("notification", "stopped"),
        (_, DbState::Paused) => ("serverless", "paused"),
        (_, DbState::Failed) => {
            return Some(("failure", format!("failed: {}", problem.unwrap_or("unknown cause"))));
        }
        _ => return None,
    };
    Some((category, message.to_owned()))
}
