//! Messages between the nodes' backup agents. The control plane passes them on with the heartbeats, and does not read
//! them. A sender repeats a message in every heartbeat for as long as it holds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::NodeId;

use crate::text;

/// One node's messages.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMail {
    /// The sender.
    #[serde(with = "text")]
    pub node: NodeId,
    /// A random number that changes when the sender restarts.
    pub process: u64,
    /// By the name of the receiving node.
    pub messages: BTreeMap<String, String>,
}
