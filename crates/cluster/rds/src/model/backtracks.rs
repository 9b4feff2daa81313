//! Backtracks. One that is under way is its cluster's operation; finished ones are listed in a document.

use registry::{DbCluster, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::Time;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backtrack {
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
pub(crate) const HISTORY_MAX: usize = 100;

pub(crate) fn key(cluster: &DbCluster) -> String {
    format!("rds/backtracks/{}", cluster.id)
}
