//! Who writes next: what instances are told to do, what nodes hear of writers, what operators wish.

use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::text;

/// A writer as a node hears it: the data path's own account of whether it lives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterHeard {
    /// Its volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// Its epoch.
    pub epoch: u64,
    /// Milliseconds since it last said anything.
    pub heard_ms_ago: u64,
    /// Whether its connection is open: a process that has died has hung up.
    pub connected: bool,
}

/// What an instance is to do. It stands in every answer to its heartbeats until it is done or the epoch has
/// moved on, so it may be lost, repeated, and carried out twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Order {
    /// Become the volume's writer: raise the epoch from this one, and only from this one.
    TakeOver {
        /// The epoch that ends.
        epoch: u64,
    },
    /// Stop writing in good order: let transactions end, put everything into the volume, say `retired`.
    Retire {
        /// The epoch that it writes in.
        epoch: u64,
    },
}

/// Wish that another instance write, while the present one works.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchOver {
    /// The one that is to write; the best replica when none is named.
    pub target: Option<String>,
}

/// Answer to a [`SwitchOver`]: it has begun, and is over when the volume's epoch is above this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchBegun {
    /// Who writes until then.
    pub from: String,
    /// Who takes over.
    pub to: String,
    /// The epoch that ends.
    pub epoch: u64,
}
