//! Storage nodes with their state and segment counts. Field names are a contract with scripts.

use registry::{Duty, EngineVersion, NodeHealth, NodeInfo};
use serde::Serialize;

/// A storage node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its availability zone.
    pub az: String,
    /// Where it listens.
    pub address: String,
    /// A [`registry::NodeState`].
    pub state: &'static str,
    /// `serving`, `draining` or `lost`.
    pub duty: Duty,
    /// Segments that it is a member for.
    pub segments: usize,
    /// Segments that it copies, to replace a member.
    pub filling: usize,
    /// The age of its last heartbeat.
    pub seen_ms_ago: Option<u64>,
    /// For how long some writer has found it suspect.
    pub suspect_ms: Option<u64>,
    /// Whether it said last that its disk is full.
    pub disk_full: bool,
    /// How many of its processes in a row have ended soon after their start.
    pub failed_starts: u32,
    /// The error that it reported last, until it has run well for a while.
    pub last_error: Option<String>,
    /// The engines and major versions that it can replay; `null` if the control plane is 0.2.0 or older.
    pub engines: Option<Vec<EngineVersion>>,
}

impl Node {
    /// From its record and the control plane's verdict.
    #[must_use]
    pub fn new(info: &NodeInfo, health: Option<&NodeHealth>) -> Node {
        let health = health.cloned().unwrap_or_else(|| info.into());
        Node {
            name: info.name.to_string(),
            az: info.az.to_string(),
            address: info.address.clone(),
            state: health.state.as_str(),
            duty: info.duty,
            segments: info.segments,
            filling: info.filling,
            seen_ms_ago: info.seen_ms_ago,
            suspect_ms: info.suspect_ms,
            disk_full: info.disk_full,
            failed_starts: health.failed_starts,
            last_error: health.last_error,
            engines: health.engines,
        }
    }
}
