//! The records of nodes, and of the groups that they are members of. Values only.

use registry::balance::MoveReason;
use registry::{Duty, EngineVersion, text};
use serde::{Deserialize, Serialize};
use types::{Az, Incarnation, NodeId};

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
    /// Why the balancer moves a segment whose node is well. A leader up to 0.3.0 drops this, and cancels the move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_for: Option<MoveReason>,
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
