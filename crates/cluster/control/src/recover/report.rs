//! What a recovery found and wrote. Field names are a contract with scripts; fields may be added.

use registry::EngineVersion;
use serde::Serialize;

use super::rebuild::Rebuilt;
use super::survey::Survey;
use crate::policy::global;
use crate::store::membership::Membership;
use crate::store::state::{GroupRecord, NodeRecord, VolumeRecord};

const CLUSTERS: &str = "the host agents bring back the clusters, with their parameters, tags and \
    protection. Compare `sixfold cluster list` with the volumes, and serve one that has no cluster \
    with `sixfold cluster create NAME --existing-volume`";
const AFTER_LOSS: [&str; 3] = [
    "the RDS API's access keys are lost; make new ones with `sixfold access-key create`",
    "its snapshots are found again in the backup, without their tags, and those of deleted \
     clusters without their master user's name; see `sixfold snapshot list --volume NAME`",
    "its unused parameter groups, its events, and the tags and deletion protection of global \
     clusters are lost; set again what you need",
];
const AFTER_ROLLBACK: [&str; 2] = [
    "the RDS API's access keys are those of the old store. If that is a backup, deleted keys work \
     again; check `sixfold access-key list`",
    "so are its snapshots' tags, unused parameter groups and global clusters' settings",
];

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
    /// The global databases that this cluster is a region of.
    pub regions: Vec<RecoveredRegion>,
    /// Names of the deleted volumes.
    pub deleted: Vec<String>,
    /// What the operator should look at.
    pub warnings: Vec<String>,
    /// What the storage nodes do not know, and how to get it back.
    pub next_steps: Vec<String>,
}

/// A membership of a global database.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RecoveredRegion {
    /// The global database.
    pub global: String,
    /// This region's name.
    pub region: String,
    /// Its volume.
    pub volume: String,
    /// The primary region, as last known.
    pub primary: String,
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
        let steps = if rebuilt.had_store { &AFTER_ROLLBACK[..] } else { &AFTER_LOSS[..] };
        Report {
            cluster: state.cluster.to_string(),
            dry_run,
            stale: rebuilt.stale.clone(),
            nodes: state.nodes.values().map(node).collect(),
            volumes,
            regions: global::active(state).map(region).collect(),
            next_steps: [CLUSTERS].iter().chain(steps).map(|step| (*step).to_owned()).collect(),
            deleted: state.deleted.values().map(|deleted| deleted.name.clone()).collect(),
            warnings: silent.chain(rebuilt.warnings.iter().cloned()).collect(),
        }
    }
}

fn region(Membership { config, own, .. }: &Membership) -> RecoveredRegion {
    RecoveredRegion {
        global: config.name.clone(),
        region: own.name.clone(),
        volume: own.volume.clone(),
        primary: config.primary().to_owned(),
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
