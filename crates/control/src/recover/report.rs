//! What a recovery found and wrote. Field names are a contract with scripts; fields may be added.

use registry::EngineVersion;
use serde::Serialize;

use super::rebuild::Rebuilt;
use super::survey::Survey;
use crate::store::state::{GroupRecord, NodeRecord, VolumeRecord};

/// The rebuilt store.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The cluster's id.
    pub cluster: String,
    /// Whether nothing was written.
    pub dry_run: bool,
    /// One fact that the nodes knew and the old store did not; none if it was current.
    pub stale: Option<String>,
    /// The storage nodes, by name.
    pub nodes: Vec<RecoveredNode>,
    /// The volumes, by name.
    pub volumes: Vec<RecoveredVolume>,
    /// Names of the deleted volumes.
    pub deleted: Vec<String>,
    /// What the operator should look at.
    pub warnings: Vec<String>,
}

/// A storage node.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RecoveredNode {
    /// Its name.
    pub name: String,
    /// Its zone.
    pub az: String,
    /// Its address.
    pub address: String,
    /// Whether its inventory was used.
    pub answered: bool,
}

/// A volume.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RecoveredVolume {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its engine.
    #[serde(flatten)]
    pub engine: EngineVersion,
    /// Its epoch in the new store.
    pub epoch: u64,
    /// Bytes of pages at which a group is full.
    pub group_bytes: u64,
    /// Bytes of pages beyond which it may not grow.
    pub limit_bytes: Option<u64>,
    /// The instance that opened it last.
    pub writer: Option<String>,
    /// Its groups, ascending.
    pub groups: Vec<RecoveredGroup>,
}

/// A protection group.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RecoveredGroup {
    /// Its number.
    pub id: u32,
    /// Its membership epoch in the new store.
    pub membership_epoch: u64,
    /// Its six members.
    pub members: Vec<String>,
    /// Nodes that are to replace some of them.
    pub joining: Vec<String>,
}

impl Report {
    pub(super) fn new(rebuilt: &Rebuilt, survey: &Survey, dry_run: bool) -> Report {
        let state = &rebuilt.state;
        let node = |node: &NodeRecord| RecoveredNode {
            name: node.name.to_string(),
            az: node.az.to_string(),
            address: node.address.clone(),
            answered: rebuilt.answered.contains(&node.name),
        };
        let mut volumes: Vec<RecoveredVolume> = state.volumes.values().map(volume).collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        let silent =
            survey.failures.iter().map(|(address, why)| format!("no answer from {address}: {why}"));
        Report {
            cluster: state.cluster.to_string(),
            dry_run,
            stale: rebuilt.stale.clone(),
            nodes: state.nodes.values().map(node).collect(),
            volumes,
            deleted: state.deleted.values().map(|deleted| deleted.name.clone()).collect(),
            warnings: silent.chain(rebuilt.warnings.iter().cloned()).collect(),
        }
    }
}

fn volume(volume: &VolumeRecord) -> RecoveredVolume {
    let group = |group: &GroupRecord| RecoveredGroup {
        id: group.id,
        membership_epoch: group.membership_epoch,
        members: group.members.iter().map(|member| member.node.to_string()).collect(),
        joining: group.joining.iter().map(|joining| joining.member.node.to_string()).collect(),
    };
    RecoveredVolume {
        name: volume.name.clone(),
        id: volume.id.to_string(),
        engine: volume.engine.clone(),
        epoch: volume.epoch,
        group_bytes: volume.group_bytes,
        limit_bytes: volume.limit_bytes,
        writer: volume.writer.clone(),
        groups: volume.groups.iter().map(group).collect(),
    }
}
