//! Backup: where it goes, which node archives which volume, and the end of a restore.

use serde::{Deserialize, Serialize};
use types::{NodeId, VolumeId};

use crate::{Client, Error, VolumeInfo, text};

/// Ends the name of a volume that is being restored.
pub const RESTORING_SUFFIX: &str = ".restoring";
/// The only client that may open such a volume. It stays its last writer until an instance opens it.
pub const RESTORE_WRITER: &str = "volume-restore";

/// A cluster's backup settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupConfig {
    /// `s3://BUCKET/PREFIX` or `file:///PATH`.
    pub url: String,
    /// How far back moments stay restorable.
    pub retention_seconds: u64,
}

impl BackupConfig {
    /// These settings.
    #[must_use]
    pub fn new(url: String, retention_seconds: u64) -> BackupConfig {
        BackupConfig { url, retention_seconds }
    }
}

/// What one volume's archiver reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchiverStatus {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The node that it runs on.
    #[serde(with = "text")]
    pub node: NodeId,
    /// Durable log that is not archived yet.
    pub lag_bytes: u64,
    /// Pages read so far, while it takes an image.
    pub image_bytes: Option<u64>,
    /// Why it makes no progress.
    pub problem: Option<String>,
    /// The volume's epoch, while its nodes hold log that they have not been told is durable.
    #[serde(default)]
    pub unannounced_in: Option<u64>,
}

impl ArchiverStatus {
    /// The status of an archiver that has just started.
    #[must_use]
    pub fn new(volume: VolumeId, node: NodeId) -> ArchiverStatus {
        ArchiverStatus {
            volume,
            node,
            lag_bytes: 0,
            image_bytes: None,
            problem: None,
            unannounced_in: None,
        }
    }
}

/// A node offers to archive volumes, and reports on those that it does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeartbeat {
    /// The node.
    #[serde(with = "text")]
    pub node: NodeId,
    /// Its archivers.
    pub archivers: Vec<ArchiverStatus>,
}

/// The answer to a [`BackupHeartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAssignment {
    /// `None` when backup is off.
    pub config: Option<BackupConfig>,
    /// The volumes that the node is to archive.
    #[serde(with = "text::list")]
    pub volumes: Vec<VolumeId>,
}

/// Backup as the control plane sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupState {
    /// `None` when backup is off.
    pub config: Option<BackupConfig>,
    /// The last report of each assigned archiver.
    pub archivers: Vec<ArchiverStatus>,
}

/// A restored volume is complete and takes its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishRestore {
    /// The epoch in which it was written.
    pub epoch: u64,
}

impl Client {
    /// Reports a node's archivers and learns which it should run.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn backup_heartbeat(&self, node: &BackupHeartbeat) -> Result<BackupAssignment, Error> {
        self.post("/backup/heartbeats", node)
    }

    /// The backup settings and the archivers' reports.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn backup(&self) -> Result<BackupState, Error> {
        self.get("/backup")
    }

    /// Drops [`RESTORING_SUFFIX`] or [`crate::CLONING_SUFFIX`] from a volume's name, so that instances can open it.
    ///
    /// # Errors
    /// `Fenced` when the epoch is over, `InUse` when the name is taken.
    pub fn finish_restore(
        &self,
        volume: VolumeId,
        request: &FinishRestore,
    ) -> Result<VolumeInfo, Error> {
        self.post(&format!("/volumes/{volume}/restored"), request)
    }
}
