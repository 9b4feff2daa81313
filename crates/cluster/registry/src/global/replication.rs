//! What a storage node and its control plane exchange about the volumes that it replicates.

use serde::{Deserialize, Serialize};
use types::{Lsn, NodeId, VolumeId};

use crate::{Client, EngineVersion, Error, Filled, NodeSeen, Rescue, VolumeInfo, text};

/// A node offers to replicate volumes, and reports on those that it does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationHeartbeat {
    /// The node.
    #[serde(with = "text")]
    pub node: NodeId,
    /// Where it listens for other regions, once it has been asked to.
    pub listen: Option<String>,
    /// Where they reach it.
    pub advertise: Option<String>,
    /// Why it cannot listen.
    pub problem: Option<String>,
    /// The volumes that it sends.
    #[serde(with = "text::list")]
    pub sources: Vec<VolumeId>,
    /// The volumes that it receives.
    pub followers: Vec<FollowerReport>,
}

/// A reading of the control process's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlClock {
    /// Which clock: it differs with every leader.
    pub id: u64,
    /// Microseconds; negative before that leader began.
    pub micros: i64,
}

/// How far a follower is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerReport {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The generation of the task that it carries out.
    pub generation: u64,
    /// The epoch that it has opened in that generation; 0 while it is opening.
    pub epoch: u64,
    /// The volume's durable point.
    #[serde(with = "text")]
    pub position: Lsn,
    /// The low-water mark.
    #[serde(with = "text")]
    pub low_water: Lsn,
    /// Joining members that have caught up.
    pub filled: Vec<Filled>,
    /// How it finds its nodes.
    pub seen: Vec<NodeSeen>,
    /// Whether its stream is connected.
    pub connected: bool,
    /// As in [`crate::RegionStatus`].
    pub lag_ms: Option<u64>,
    /// As in [`crate::RegionStatus`].
    pub lag_bytes: Option<u64>,
    /// As in [`crate::RegionStatus`].
    pub safe_before_us: Option<i64>,
    /// No later than that moment, on the control plane's clock.
    pub safe_before: Option<ControlClock>,
    /// As in [`crate::RegionStatus`].
    pub seeded_bytes: Option<u64>,
    /// Why it makes no progress.
    pub problem: Option<String>,
}

/// What a node is to do for one global database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationTask {
    /// The global database's id.
    pub global: String,
    /// The current term's id. Both ends of a stream must have the same.
    pub term: String,
    /// This region's name.
    pub region: String,
    /// Its volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The volume's engine.
    pub engine: EngineVersion,
    /// Simulated round trip between regions.
    pub latency_ms: u64,
    /// The regions to send the log to, each with its last known position.
    pub send_to: Vec<Destination>,
    /// Set if it is to hold the volume open as its follower.
    pub follow: Option<FollowTask>,
}

/// A region that is sent the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// Its name.
    pub region: String,
    /// Its durable point, as last heard.
    #[serde(with = "text::optional")]
    pub position: Option<Lsn>,
}

/// What a follower is to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowTask {
    /// The volume is opened again in every generation.
    pub generation: u64,
    /// Whether it may append in this generation. Otherwise it only fences the volume and reports its end.
    pub appends: bool,
    /// Whether the volume holds a whole database.
    pub seeded: bool,
    /// The primary region's stream listener, once that is known.
    pub source: Option<String>,
    /// The lowest position as of which a replica may read.
    #[serde(with = "text::optional")]
    pub hold: Option<Lsn>,
    /// Changes when the volume's members should be read again.
    pub news: u64,
}

/// The answer to a [`ReplicationHeartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationAssignment {
    /// The node's tasks.
    pub tasks: Vec<ReplicationTask>,
    /// When to report again.
    pub again_in_ms: u64,
    /// The control plane's clock.
    pub clock: ControlClock,
}

/// A follower's request to change its volume's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerRequest {
    /// The node that it runs on.
    #[serde(with = "text")]
    pub node: NodeId,
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The generation of its task.
    pub generation: u64,
    /// The change.
    pub action: FollowerAction,
}

/// See [`FollowerRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FollowerAction {
    /// Raises the epoch.
    Open,
    /// Adds at least one group, if the volume has fewer than this many.
    Grow {
        /// The follower's epoch.
        epoch: u64,
        /// The number of groups needed.
        groups: u32,
    },
    /// Replaces lost members during recovery.
    Rescue(Rescue),
    /// The volume holds a whole database from now on.
    Seeded {
        /// The follower's epoch.
        epoch: u64,
    },
    /// The volume cannot follow any further, so it is replaced by an empty one.
    Reseed {
        /// Its durable point.
        #[serde(with = "text")]
        position: Lsn,
        /// Why.
        reason: String,
    },
}

impl Client {
    /// Reports a node's replication work and learns its tasks.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn replication_heartbeat(
        &self,
        beat: &ReplicationHeartbeat,
    ) -> Result<ReplicationAssignment, Error> {
        self.send("/replication/heartbeats", beat, std::time::Duration::from_secs(5))
    }

    /// Carries out a follower's request; returns the volume as it is then.
    ///
    /// # Errors
    /// `Fenced` when the node no longer has that task.
    pub fn follower_request(&self, request: &FollowerRequest) -> Result<VolumeInfo, Error> {
        self.post("/replication/requests", request)
    }
}
