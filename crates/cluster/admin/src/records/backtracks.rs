//! Backtracks. One that is under way is its cluster's operation; finished ones are listed in a document.

use backup::Time;
use registry::text;
use serde::{Deserialize, Serialize};
use types::VolumeId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backtrack {
    pub id: String,
    pub requested: Time,
    pub to: Time,
    /// The volume whose backup has that moment.
    #[serde(with = "text")]
    pub source: VolumeId,
    /// The cluster's volume at the request, which is set aside.
    #[serde(with = "text")]
    pub replaced: VolumeId,
    /// `None` until it has finished.
    pub succeeded: Option<bool>,
}

/// Finished backtracks that a cluster lists.
pub const HISTORY_MAX: usize = 100;

#[must_use]
pub fn key(cluster_id: u64) -> String {
    format!("rds/backtracks/{cluster_id}")
}
