//! What the control plane remembers: records of nodes, volumes and groups. Values only.

use std::collections::BTreeMap;

use registry::{Duty, EngineVersion, Problem, ProblemCode, Tenure, Tombstone, final_name, text};
use serde::{Deserialize, Serialize};
use types::{Az, ClusterId, Incarnation, NodeId, VolumeId};

use crate::error::problem;
use crate::store::membership::Membership;

/// A node that has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    #[serde(with = "text")]
    pub name: NodeId,
    #[serde(with = "text")]
    pub az: Az,
    pub address: String,
    pub http: Option<String>,
    #[serde(with = "text")]
    pub incarnation: Incarnation,
    pub pid: u32,
    /// The newest life of its log that it has told of, in this life of its disk.
    #[serde(default)]
    pub log_life: u64,
    /// Lives that its disk had before: they have forgotten what a later one acknowledged.
    #[serde(default, with = "text::list")]
    pub earlier: Vec<Incarnation>,
    #[serde(default)]
    pub duty: Duty,
    /// Whether its version keeps a copy of control metadata and reports it.
    #[serde(default)]
    pub keeps_metadata: bool,
    /// Which master keys opened its disk when it last reported.
    #[serde(default)]
    pub encryption: registry::NodeEncryption,
    /// What it last reported that it can replay; see [`NodeRecord::engines`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_engines: Option<Vec<EngineVersion>>,
}

impl NodeRecord {
    /// The disk of a node that a recovery could not reach. Such a record is a guess until the node registers.
    pub const UNKNOWN_DISK: Incarnation = Incarnation(0);

    /// What it can replay: as reported, or else what its release could (rule C72).
    pub fn engines(&self) -> &[EngineVersion] {
        let released = || registry::released_node_engines(self.keeps_metadata);
        self.reported_engines.as_deref().unwrap_or_else(released)
    }

    /// Whether it may store a volume of this engine. An empty list rules out none.
    pub fn can_replay(&self, engine: &EngineVersion) -> bool {
        self.engines().is_empty() || self.engines().contains(engine)
    }
}

/// A holder of a place of a group's member set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    #[serde(with = "text")]
    pub node: NodeId,
    /// The life of the node's disk that the segment was assigned to. Written before the segment is
    /// created anywhere: a node that comes back with another life has lost it and must rebuild (C3).
    #[serde(with = "text")]
    pub assigned: Incarnation,
    /// The life of the node's disk that confirmed holding it.
    #[serde(with = "text::optional")]
    pub created: Option<Incarnation>,
    /// Generation of the member set that gave it the place.
    #[serde(default = "registry::first_members")]
    pub since: u64,
}

impl MemberRecord {
    /// A place newly given to a node, in the life that its disk has now.
    pub fn new(node: &NodeRecord, since: u64) -> MemberRecord {
        MemberRecord { node: node.name, assigned: node.incarnation, created: None, since }
    }

    /// Whether an empty segment on this node is a true copy. A member that was added later, or has changed its disk,
    /// has to copy what the group holds.
    pub fn is_fresh_on(&self, node: &NodeRecord) -> bool {
        self.assigned == node.incarnation
            && self.assigned != NodeRecord::UNKNOWN_DISK
            && self.since == registry::first_members()
    }
}

/// A node that is to take over a place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoiningRecord {
    /// The place, `0..6`.
    pub place: usize,
    pub member: MemberRecord,
}

/// A node that is to forget its copy: its place was given to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerRecord {
    #[serde(with = "text")]
    pub node: NodeId,
    /// Generation of the member set that took the place away.
    pub by: u64,
}

/// A protection group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupRecord {
    pub id: u32,
    pub membership_epoch: u64,
    /// The present holders, by place.
    pub members: Vec<MemberRecord>,
    #[serde(default)]
    pub joining: Vec<JoiningRecord>,
    /// Those that have not confirmed yet that they have forgotten their copy.
    #[serde(default)]
    pub former: Vec<FormerRecord>,
}

impl GroupRecord {
    /// Every holder, present and joining.
    pub fn holders(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().chain(self.joining.iter().map(|joining| &joining.member))
    }

    /// The same, to be changed.
    pub fn holders_mut(&mut self) -> impl Iterator<Item = &mut MemberRecord> {
        self.members.iter_mut().chain(self.joining.iter_mut().map(|joining| &mut joining.member))
    }

    /// The holder on this node.
    pub fn holder(&self, node: NodeId) -> Option<&MemberRecord> {
        self.holders().find(|member| member.node == node)
    }
}

/// A volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRecord {
    #[serde(with = "text")]
    pub id: VolumeId,
    pub name: String,
    #[serde(flatten)]
    pub engine: EngineVersion,
    pub epoch: u64,
    pub timeline: u32,
    pub geometry_epoch: u64,
    pub group_bytes: u64,
    /// Bytes of pages beyond which it may not grow.
    #[serde(default)]
    pub limit_bytes: Option<u64>,
    pub initialized: bool,
    pub writer: Option<String>,
    /// Groups that a write quorum holds, ascending.
    pub groups: Vec<GroupRecord>,
    /// The next group, assigned to nodes but not yet held by a write quorum; joins `groups` then.
    pub pending: Option<GroupRecord>,
    /// An operator's wish for another writer.
    #[serde(default)]
    pub switch: Option<SwitchRecord>,
    /// Groups that the members of group 0 may have been told of; see [`VolumeRecord::groups_announced`].
    #[serde(default)]
    pub announced: u32,
    /// Counts changes of the limit, timeline and `initialized`, so that a recovery finds the newest.
    #[serde(default)]
    pub revision: u64,
    #[serde(default = "BackupRecord::dropped")]
    pub backup: BackupRecord,
    #[serde(default, skip_serializing_if = "Succession::is_empty")]
    pub succession: Succession,
}

/// What happened under a volume's name while another volume had it (rule C91). A volume that is in neither list is
/// assumed to have been overtaken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Succession {
    /// Set-aside volumes after which no writer has been ready under the name.
    #[serde(with = "text::list")]
    pub unserved_since: Vec<VolumeId>,
    /// Those after which no background work ran under the name, until this volume got it.
    #[serde(with = "text::list")]
    pub inactive_since: Vec<VolumeId>,
    /// The epoch from which this volume last returned after another had been served.
    pub overtaken_in: Option<u64>,
    /// The same, after another had been active.
    pub overtaken_by_active_in: Option<u64>,
}

impl Succession {
    fn is_empty(&self) -> bool {
        *self == Succession::default()
    }
}

/// What a volume's backup must know. 0.2.0 drops it, and so does a recovery; the bucket keeps the tenures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupRecord {
    /// When it had which name, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenures: Vec<Tenure>,
    /// Its name's retention, unless that is the installation's or its cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_seconds: Option<u64>,
    /// Whether a recovery has lost that, and no archiver has reported it since (rule C103).
    #[serde(default)]
    pub is_retention_lost: bool,
    /// Whether it is set aside under a name whose volume was deleted, and so has a retention of its own.
    #[serde(default)]
    pub is_detached: bool,
}

impl BackupRecord {
    /// For a volume's record that 0.2.0 has written.
    fn dropped() -> BackupRecord {
        BackupRecord { is_retention_lost: true, ..BackupRecord::default() }
    }
}

/// Another instance is to write instead of the one that does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SwitchRecord {
    pub to: String,
    /// The epoch that is to end so; in any other the wish counts for nothing.
    pub epoch: u64,
}

impl VolumeRecord {
    /// The groups that have joined, and the pending one once it is announced (rule C33).
    pub fn groups_announced(&self) -> u32 {
        self.announced.max(self.groups.last().map_or(0, |group| group.id + 1))
    }

    /// Refuses a writer of any epoch but the current one.
    pub fn check_epoch(&self, epoch: u64) -> Result<(), Problem> {
        if epoch == self.epoch {
            return Ok(());
        }
        let message = format!(
            "epoch {epoch} of volume {} has ended (the current epoch is {}); this writer is fenced \
         and must stop",
            self.name, self.epoch
        );
        Err(problem(ProblemCode::Fenced, message))
    }

    /// Whether Sixfold 0.1.0 would misread this volume: it knows only the default engine and version.
    pub fn needs_new_release(&self) -> bool {
        self.engine != EngineVersion::default()
    }

    /// Every group, the pending one last.
    pub fn all_groups(&self) -> impl Iterator<Item = &GroupRecord> {
        self.groups.iter().chain(&self.pending)
    }

    /// The group with this number, pending or not.
    pub fn group_mut(&mut self, id: u32) -> Option<&mut GroupRecord> {
        self.groups.iter_mut().chain(&mut self.pending).find(|group| group.id == id)
    }
}

/// A volume that was deleted. Kept for ever: its id is not given again, and a node that was away may
/// come back with it after any time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletedRecord {
    #[serde(with = "text")]
    pub id: VolumeId,
    pub name: String,
    /// Who held it.
    #[serde(with = "text::list")]
    pub nodes: Vec<NodeId>,
    /// Its last epoch; earlier versions did not record it.
    #[serde(default)]
    pub epoch: Option<u64>,
    /// When it had which name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenures: Vec<Tenure>,
}

impl DeletedRecord {
    /// As nodes keep it.
    pub fn tombstone(&self) -> Tombstone {
        Tombstone { id: self.id, name: self.name.clone(), epoch: self.epoch }
    }
}

/// Segments on each node that has any.
pub(crate) type Loads = BTreeMap<NodeId, usize>;

/// Everything that is remembered.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub cluster: ClusterId,
    /// By the id of the global database.
    pub globals: BTreeMap<String, Membership>,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    pub volumes: BTreeMap<VolumeId, VolumeRecord>,
    pub deleted: BTreeMap<VolumeId, DeletedRecord>,
}

/// One record that becomes durable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "most changes are those of volumes, and none is kept"
)]
pub(crate) enum Change {
    Global(Box<Membership>),
    Node(NodeRecord),
    Volume(VolumeRecord),
    /// The volume's record goes, and this one comes.
    Deleted(DeletedRecord),
}

impl State {
    /// Whether no volume was ever created.
    pub fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.deleted.is_empty()
    }

    /// The volume, or the error that says whether it was deleted or never existed.
    pub fn volume(&self, volume: VolumeId) -> Result<&VolumeRecord, Problem> {
        self.volumes.get(&volume).ok_or_else(|| match self.deleted.get(&volume) {
            Some(deleted) => problem(
                ProblemCode::Deleted,
                format!(
                    "volume {} ({volume}) was deleted; this id is never used again",
                    deleted.name
                ),
            ),
            None => problem(ProblemCode::NotFound, format!("this cluster has no volume {volume}")),
        })
    }

    /// The unfinished restores and clones that are to get this name.
    pub fn unfinished<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a VolumeRecord> {
        self.volumes.values().filter(move |volume| final_name(&volume.name) == Some(name))
    }

    /// Whether a change concerns others: a node's log that goes on does not, nor does a region's RPO.
    pub fn is_news(&self, change: &Change) -> bool {
        match change {
            Change::Node(node) => {
                let known = self.nodes.get(&node.name).cloned();
                let known = known.map(|known| NodeRecord { log_life: node.log_life, ..known });
                known.as_ref() != Some(node)
            }
            Change::Global(record) => {
                self.globals.get(&record.config.id).map(Membership::kept_on_nodes)
                    != Some(record.kept_on_nodes())
            }
            Change::Volume(_) | Change::Deleted(_) => true,
        }
    }

    /// Takes a change that is durable.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Global(record) => drop(self.globals.insert(record.config.id.clone(), *record)),
            Change::Node(node) => drop(self.nodes.insert(node.name, node)),
            Change::Volume(volume) => drop(self.volumes.insert(volume.id, volume)),
            Change::Deleted(deleted) => {
                self.volumes.remove(&deleted.id);
                self.deleted.insert(deleted.id, deleted);
            }
        }
    }

    /// Segments placed on each node so far: its load.
    pub fn loads(&self) -> Loads {
        let mut loads = Loads::new();
        for group in self.volumes.values().flat_map(VolumeRecord::all_groups) {
            for member in group.holders() {
                *loads.entry(member.node).or_default() += 1;
            }
        }
        loads
    }
}
