//! What storage nodes report about encryption at rest. Keys never reach the control plane, only their ids.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Client, Error, Topology};

/// How a node's disk is encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeEncryption {
    /// Ids of the master keys that open it, newest first; none if it is not encrypted.
    pub master_keys: Vec<String>,
    /// Whether it still has page files from before it was encrypted.
    pub has_unencrypted_files: bool,
}

/// The answer to `GET /topology`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyWithKeys {
    /// The cluster and its nodes.
    #[serde(flatten)]
    pub topology: Topology,
    /// What each encrypted node reported last, by name.
    #[serde(default)]
    pub encryption: BTreeMap<String, NodeEncryption>,
}

impl Client {
    /// The nodes, and which master keys open them.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn topology_with_keys(&self) -> Result<TopologyWithKeys, Error> {
        self.get("/topology")
    }
}
