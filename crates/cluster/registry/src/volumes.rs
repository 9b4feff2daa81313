//! Volumes: creation, opening, limits, space used, deletion.

use serde::{Deserialize, Serialize};
use types::{ClusterId, NodeId, VolumeId};

use crate::{GroupInfo, SegmentUse, text};

/// Wish for a volume; granting it again returns the same one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateVolume {
    /// Its name, unique in the cluster.
    pub name: String,
    /// Bytes of pages at which a group is full; the default when none.
    pub group_bytes: Option<u64>,
    /// Bytes of pages beyond which it may not grow; unlimited when none.
    #[serde(default)]
    pub limit_bytes: Option<u64>,
}

/// Wish that a volume be gone for ever.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVolume {
    /// Even while a writer has it open: its epoch ends with the volume.
    pub force: bool,
}

/// Wish for another limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitVolume {
    /// As in [`CreateVolume::limit_bytes`].
    pub limit_bytes: Option<u64>,
}

/// What a volume takes, as its writer and its nodes last told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// Its name.
    pub name: String,
    /// Whether it was deleted: only nodes that have not yet heard of it hold anything.
    pub deleted: bool,
    /// Bytes of pages that exist in it; none when no writer has told since the control plane started.
    pub live_bytes: Option<u64>,
    /// Every node that holds a segment of it, or did when it was deleted, by name.
    pub holders: Vec<Holder>,
}

/// A node that holds segments of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The node.
    #[serde(with = "text")]
    pub node: NodeId,
    /// Milliseconds since it was last heard; none when not since this control plane started.
    pub seen_ms_ago: Option<u64>,
    /// What it keeps of the volume, empty once it has dropped it; none when it has not told.
    pub segments: Option<Vec<SegmentUse>>,
}

/// A volume and its groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeInfo {
    /// The cluster it belongs to.
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// The volume.
    #[serde(with = "text")]
    pub id: VolumeId,
    /// Its name.
    pub name: String,
    /// Generation of its writer; 0 before the first open.
    pub epoch: u64,
    /// The engine's timeline of the last writer that became ready; 0 before the first.
    pub timeline: u32,
    /// Generation of its list of groups.
    pub geometry_epoch: u64,
    /// Bytes of pages at which a group is full.
    pub group_bytes: u64,
    /// Bytes of pages beyond which it may not grow.
    #[serde(default)]
    pub limit_bytes: Option<u64>,
    /// Whether a writer has ever become ready on it, i.e. it holds a whole database.
    pub initialized: bool,
    /// The instance that opened it last.
    pub writer: Option<String>,
    /// The one that is to write next, while an operator's wish is being carried out.
    #[serde(default)]
    pub next_writer: Option<String>,
    /// Its groups, ascending.
    pub groups: Vec<GroupInfo>,
}

/// Wish to become a volume's writer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenVolume {
    /// The instance.
    pub instance: String,
    /// Raise the epoch only from this one (compare-and-set); from whatever it is when none.
    pub expected_epoch: Option<u64>,
}

/// Report of a writer that works, in its epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterReady {
    /// Its epoch; refused when it is not the volume's current one.
    pub epoch: u64,
    /// The engine's timeline that it writes.
    pub timeline: u32,
}
