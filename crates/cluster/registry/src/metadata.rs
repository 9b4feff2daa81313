//! The part of the control store that each storage node keeps a copy of (rule G5).
//!
//! A node stores [`NodeMetadata`] on its disk, sends a [`MetadataSummary`] with every heartbeat so that the control
//! plane can tell when its store is stale, and gives its whole [`Inventory`] to `sixfold control recover`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{NodeId, VolumeId};

use crate::{Duty, EngineVersion, NodeRegistered, NodeRegistration, SegmentPlace, text};

/// Most recent deletions that a heartbeat names.
const SUMMARY_DELETIONS_MAX: usize = 64;

/// A volume's record without its groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDescription {
    /// The volume.
    #[serde(with = "text")]
    pub id: VolumeId,
    /// Its name.
    pub name: String,
    /// Its engine.
    #[serde(flatten)]
    pub engine: EngineVersion,
    /// Bytes of pages at which a group is full.
    pub group_bytes: u64,
    /// Bytes of pages beyond which it may not grow.
    pub limit_bytes: Option<u64>,
    /// The newest epoch issued.
    pub epoch: u64,
    /// Number of groups that a writer may have been given.
    pub groups: u32,
    /// Orders descriptions that agree in `epoch` and `groups`.
    pub revision: u64,
    /// The timeline of the last writer that became ready.
    pub timeline: u32,
    /// Whether it holds a database.
    pub initialized: bool,
    /// The instance that opened it last.
    pub writer: Option<String>,
    /// Its membership of a global database, in the control plane's own format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<serde_json::Value>,
}

/// A deleted volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The volume.
    #[serde(with = "text")]
    pub id: VolumeId,
    /// Its name.
    pub name: String,
    /// Its last epoch; unknown for deletions by earlier versions.
    pub epoch: Option<u64>,
}

impl Tombstone {
    /// Whether it applies to the volume at this epoch. A later epoch means that a recovery missed the deletion and
    /// brought the volume back; it may hold new data since.
    #[must_use]
    pub fn covers(&self, epoch: u64) -> bool {
        self.epoch.is_none_or(|last| epoch <= last)
    }
}

/// What a node keeps of the control store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeMetadata {
    /// The node's own state.
    pub duty: Option<Duty>,
    /// The volumes that it has segments of.
    pub volumes: Vec<VolumeDescription>,
    /// Its segments with their members. In a heartbeat's answer they are [`NodeRegistered::segments`] instead.
    pub segments: Vec<SegmentPlace>,
    /// The deleted volumes that it had segments of, in the order it learnt of them.
    pub deleted: Vec<Tombstone>,
}

impl NodeMetadata {
    /// Takes a volume's description, unless a newer one is known.
    pub fn describe(&mut self, new: &VolumeDescription) {
        if self.deleted.iter().any(|deleted| deleted.id == new.id && deleted.covers(new.epoch)) {
            return;
        }
        self.deleted.retain(|deleted| deleted.id != new.id);
        match self.volumes.iter_mut().find(|known| known.id == new.id) {
            Some(known) if (known.epoch, known.groups) > (new.epoch, new.groups) => {}
            Some(known) => known.clone_from(new),
            None => self.volumes.push(new.clone()),
        }
    }

    /// Takes what the control plane sent. A volume that the update leaves out is kept while the node `holds` it.
    pub fn merge(&mut self, update: &NodeMetadata, holds: &BTreeSet<VolumeId>) {
        self.duty = update.duty.or(self.duty);
        let mut deleted: BTreeSet<VolumeId> = self.deleted.iter().map(|one| one.id).collect();
        self.deleted.extend(update.deleted.iter().filter(|one| deleted.insert(one.id)).cloned());
        let described: BTreeSet<VolumeId> = update.volumes.iter().map(|one| one.id).collect();
        let kept = |id: &VolumeId| holds.contains(id) && !deleted.contains(id);
        self.volumes.retain(|one| described.contains(&one.id) || kept(&one.id));
        self.segments.retain(|one| !described.contains(&one.volume) && kept(&one.volume));
        self.segments.extend(update.segments.iter().cloned());
        self.segments.sort_by_key(|one| (one.volume, one.group));
        self.segments.dedup_by_key(|one| (one.volume, one.group));
        update.volumes.iter().for_each(|volume| self.describe(volume));
    }

    /// The newest facts known here and to these segments.
    #[must_use]
    pub fn summary(&self, copies: &[SegmentCopy]) -> MetadataSummary {
        fn of(all: &mut BTreeMap<VolumeId, VolumeSummary>, id: VolumeId) -> &mut VolumeSummary {
            all.entry(id).or_insert_with(|| VolumeSummary { id, ..VolumeSummary::default() })
        }
        let mut all = BTreeMap::new();
        for known in &self.volumes {
            let volume = of(&mut all, known.id);
            volume.name = Some(known.name.clone());
            (volume.epoch, volume.groups) = (known.epoch, known.groups);
        }
        for place in &self.segments {
            of(&mut all, place.volume).note_members(place.group, place.membership_epoch);
        }
        for copy in copies.iter().filter(|copy| copy.is_used()) {
            let volume = of(&mut all, copy.volume);
            volume.epoch = volume.epoch.max(copy.sealed);
            volume.groups_used = volume.groups_used.max(copy.group.saturating_add(1));
            volume.note_members(copy.group, copy.membership_epoch);
        }
        for volume in all.values_mut() {
            volume.memberships.sort_unstable();
            volume.memberships.dedup();
        }
        let older = self.deleted.len().saturating_sub(SUMMARY_DELETIONS_MAX);
        let deleted = self.deleted.iter().skip(older).cloned().collect();
        MetadataSummary { volumes: all.into_values().collect(), deleted }
    }
}

/// The newest facts that a node knows. A control store that lacks one of them is stale.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataSummary {
    /// By volume.
    pub volumes: Vec<VolumeSummary>,
    /// The most recent deletions.
    pub deleted: Vec<Tombstone>,
}

/// The newest facts that a node knows of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSummary {
    /// The volume.
    #[serde(with = "text")]
    pub id: VolumeId,
    /// Its name, if known.
    pub name: Option<String>,
    /// The newest epoch described or sealed.
    pub epoch: u64,
    /// As in [`VolumeDescription::groups`].
    pub groups: u32,
    /// One more than the highest group that a writer has used on this node.
    pub groups_used: u32,
    /// Pairs of group and membership epoch, for groups whose members have changed.
    pub memberships: Vec<(u32, u64)>,
}

impl VolumeSummary {
    fn note_members(&mut self, group: u32, epoch: u64) {
        if epoch > crate::first_members() {
            self.memberships.push((group, epoch));
        }
    }
}

/// A [`NodeRegistration`] with the node's summary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHeartbeat {
    /// The registration.
    #[serde(flatten)]
    pub node: NodeRegistration,
    /// Absent from nodes of versions that keep no metadata.
    #[serde(default)]
    pub summary: Option<MetadataSummary>,
    /// Absent until an existing store has been opened, and from nodes of earlier versions.
    #[serde(default)]
    pub encryption: Option<crate::NodeEncryption>,
}

/// Answer to a [`NodeHeartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHeartbeatAnswer {
    /// The answer to the registration.
    #[serde(flatten)]
    pub registered: NodeRegistered,
    /// What the node is to keep; sent together with [`NodeRegistered::segments`].
    #[serde(default)]
    pub metadata: Option<NodeMetadata>,
}

/// A segment as it is on a node's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentCopy {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The group.
    pub group: u32,
    /// The newest epoch sealed.
    pub sealed: u64,
    /// The timeline of the newest epoch that it follows.
    pub timeline: u32,
    /// Whether it holds any log.
    pub has_data: bool,
    /// Whether it votes and serves.
    pub full: bool,
    /// The membership epoch that gave the node this copy.
    pub since: u64,
    /// The membership epoch of `members` and `joining`.
    pub membership_epoch: u64,
    /// The six members, by slot.
    pub members: Vec<CopyMember>,
    /// Nodes that are to replace some of them.
    pub joining: Vec<CopyMember>,
}

impl SegmentCopy {
    /// Whether a writer has ever reached it.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.sealed > 0 || self.has_data
    }
}

/// A member of a group, as a segment remembers it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyMember {
    /// The node.
    #[serde(with = "text")]
    pub node: NodeId,
    /// The membership epoch that gave it its slot.
    pub since: u64,
    /// Its address, `host:port`.
    pub address: String,
}

/// Everything that a node can contribute to rebuilding the control store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The node.
    pub node: NodeRegistration,
    /// What it keeps of the control store.
    pub metadata: NodeMetadata,
    /// Its segments.
    pub copies: Vec<SegmentCopy>,
}
