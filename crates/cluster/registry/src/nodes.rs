//! Storage nodes: their registration, the segments they are to hold, their state.

use serde::{Deserialize, Serialize};
use types::{Az, ClusterId, Incarnation, NodeId, VolumeId};

use crate::{Joining, Member, WriterHeard, text};

/// A node introduces itself; repeated every second or so, which is also its heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegistration {
    /// Its name.
    #[serde(with = "text")]
    pub name: NodeId,
    /// Its availability zone; never changes for a name.
    #[serde(with = "text")]
    pub az: Az,
    /// Where its peers and drivers reach it, `host:port`.
    pub address: String,
    /// Where its metrics are, `host:port`.
    pub http: Option<String>,
    /// This life of its disk.
    #[serde(with = "text")]
    pub incarnation: Incarnation,
    /// The cluster that its disk belongs to; none on an empty disk.
    #[serde(with = "text::optional")]
    pub cluster: Option<ClusterId>,
    /// Its process, for the operator's eyes.
    pub pid: u32,
    /// The newest life of its log that is durable on its disk; none when that is not known. It only
    /// ascends within a life of the disk.
    #[serde(default)]
    pub log_life: Option<u64>,
    /// What it keeps of which segment; none before its store is open.
    #[serde(default)]
    pub holds: Option<Vec<SegmentUse>>,
    /// Whether its log waits for room on the disk: it acknowledges nothing.
    #[serde(default)]
    pub disk_full: bool,
    /// The number of the news that it has: they are not told twice.
    #[serde(default)]
    pub news: Option<u64>,
    /// The writers that it hears.
    #[serde(default)]
    pub writers: Vec<WriterHeard>,
    /// Whether it would have heard any writer that spoke since it told last: it is not held up by its disk.
    #[serde(default)]
    pub listens: bool,
}

/// What a node keeps of one segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentUse {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The group.
    pub group: u32,
    /// Bytes of its page files.
    pub file_bytes: u64,
    /// Bytes of its batches in the hot log, those kept for peers included.
    pub log_bytes: u64,
    /// Whether it votes and serves: it is not being rebuilt.
    #[serde(default = "yes")]
    pub full: bool,
}

fn yes() -> bool {
    true
}

/// Answer to a [`NodeRegistration`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegistered {
    /// The cluster, to be written into the node's identity on first contact.
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// Another number than before when anything that the control plane remembers has changed.
    pub news: u64,
    /// Every segment this node is to hold; none when it has these news. One that it does not have yet
    /// is to be created with the `fresh` given here.
    pub segments: Option<Vec<SegmentPlace>>,
    /// Of the volumes that it holds something of, those that were deleted: to be dropped. A volume
    /// that is merely not known here is kept.
    #[serde(default, with = "text::list")]
    pub deleted: Vec<VolumeId>,
}

/// One segment that a node is to hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentPlace {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The group.
    pub group: u32,
    /// Generation of its member set.
    pub membership_epoch: u64,
    /// The six present holders, by place.
    pub members: Vec<Member>,
    /// Nodes that are to replace some of them.
    #[serde(default)]
    pub joining: Vec<Joining>,
    /// Whether an empty copy is a true copy: the segment was assigned to this very life of the
    /// node's disk. Otherwise it is rebuilt from its peers before it votes or serves.
    pub fresh: bool,
}

/// What a node is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Duty {
    /// It holds segments and is given more.
    #[default]
    Serving,
    /// Its segments move to other nodes, and it is given none.
    Draining,
    /// It is lost: its segments are rebuilt on other nodes, and what comes back under its name is not
    /// given them again.
    Lost,
}

/// A node as the control plane knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Its name.
    #[serde(with = "text")]
    pub name: NodeId,
    /// Its availability zone.
    #[serde(with = "text")]
    pub az: Az,
    /// Its address, `host:port`.
    pub address: String,
    /// Where its metrics are.
    pub http: Option<String>,
    /// The life of its disk.
    #[serde(with = "text")]
    pub incarnation: Incarnation,
    /// Its process as last registered.
    pub pid: u32,
    /// Milliseconds since its last heartbeat with an open store; none when not since this control plane started.
    pub seen_ms_ago: Option<u64>,
    /// What it is for.
    #[serde(default)]
    pub duty: Duty,
    /// Segments whose place it holds.
    #[serde(default)]
    pub segments: usize,
    /// Segments that it fills to take over a place.
    #[serde(default)]
    pub filling: usize,
    /// For how many milliseconds some writer has found it suspect.
    #[serde(default)]
    pub suspect_ms: Option<u64>,
    /// Whether it said last that its disk is full.
    #[serde(default)]
    pub disk_full: bool,
}

impl NodeInfo {
    /// What is wrong with a node that is heard, in a word: `full` or `suspect`.
    #[must_use]
    pub fn ailment(&self) -> Option<&'static str> {
        match (self.disk_full, self.suspect_ms) {
            (true, _) => Some("full"),
            (false, Some(_)) => Some("suspect"),
            (false, None) => None,
        }
    }
}

/// Wish for a node's duty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDuty {
    /// What it is to be for.
    pub duty: Duty,
}

/// The cluster and its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The cluster.
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// Its nodes, by name.
    pub nodes: Vec<NodeInfo>,
}
