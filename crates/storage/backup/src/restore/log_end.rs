//! Where a live volume's log ends, so that a restore of its latest point waits for a position and not for a time.

use anyhow::Context as _;
use registry::{Client, VolumeInfo};
use types::Lsn;

use super::seed::party;
use crate::source::{LiveCluster, Reader};

/// What the storage nodes have said.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// Every commit that was acknowledged before they were asked ends at or below this. A recovery may truncate the log below it.
    pub bound: Lsn,
    /// The log is known to be durable up to here.
    pub durable: Lsn,
}

impl LogEnd {
    /// Asks a read quorum of every group.
    ///
    /// # Errors
    /// When the control plane or too many nodes do not answer.
    pub fn ask(control: &Client, volume: &VolumeInfo) -> anyhow::Result<LogEnd> {
        let mut reader = Reader::new(LiveCluster::new(control.clone(), party(volume), volume.id))?;
        reader.survey_all()?;
        let bound = reader.surveys().bound().context("the volume has no protection group")?;
        Ok(LogEnd { bound, durable: reader.durable.end })
    }
}
