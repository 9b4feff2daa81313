//! The whole cluster in one answer.

use serde::{Deserialize, Serialize};
use types::ClusterId;

use crate::{InstanceInfo, NodeInfo, VolumeInfo, text};

/// Everything at once, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlStatus {
    /// The cluster.
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// The control plane's process.
    pub pid: u32,
    /// Its nodes, by name.
    pub nodes: Vec<NodeInfo>,
    /// Its volumes, by name.
    pub volumes: Vec<VolumeInfo>,
    /// Its instances, by name.
    pub instances: Vec<InstanceInfo>,
}
