//! What the API needs of the database engines and the backup. `standard` implements it.

use admin::backups::{ClusterBackup, DeletedBackup};
use admin::operation;
use registry::{EngineVersion, MasterUser, Parameters, VolumeInfo};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::Time;

/// A point of a volume's backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    /// Every commit made before the restore begins.
    Latest,
    /// Every commit acknowledged before this moment.
    Time(Time),
    /// The snapshot that has this name in the backup.
    Snapshot(String),
}

impl Point {
    pub(crate) fn of(point: &operation::Point) -> anyhow::Result<Point> {
        Ok(match point {
            operation::Point::Latest => Point::Latest,
            operation::Point::Time(time) => Point::Time(*time),
            operation::Point::Snapshot(key) => Point::Snapshot(key.clone()),
            operation::Point::Lsn(_) => {
                anyhow::bail!("this server cannot restore to a log position")
            }
        })
    }
}

/// Every method may block, and may be called again after a crash.
pub trait Backend: Send + Sync {
    /// Whether it does what `admin` does by itself, which can then also report progress and be cancelled.
    #[doc(hidden)]
    fn is_standard(&self) -> bool {
        false
    }

    /// A master user, with its password as the engine stores it.
    ///
    /// # Errors
    /// For a name that the engine reserves.
    fn master_user(
        &self,
        engine: &EngineVersion,
        name: &str,
        password: &str,
    ) -> anyhow::Result<MasterUser>;

    /// Checks engine settings.
    ///
    /// # Errors
    /// With the first one that an instance could not start with.
    fn check_parameters(&self, engine: &EngineVersion, all: &Parameters) -> anyhow::Result<()>;

    /// The first and last moment of each period that can be restored, oldest first.
    ///
    /// # Errors
    /// When the backup cannot be read.
    fn restorable(&self, volume: VolumeId) -> anyhow::Result<Vec<(Time, Time)>>;

    /// The same for a cluster, each period with the volume that had the cluster's name then. `volumes` are those of it
    /// that exist, the current one last.
    ///
    /// # Errors
    /// When the backup cannot be read.
    fn periods(&self, volumes: &[VolumeId]) -> anyhow::Result<Vec<(Time, Time, VolumeId)>> {
        let mut all = Vec::new();
        for volume in volumes {
            all.extend(self.restorable(*volume)?.into_iter().map(|(from, to)| (from, to, *volume)));
        }
        all.sort();
        Ok(all)
    }

    /// Deletes the backup of a cluster that is gone, except for its snapshots.
    ///
    /// # Errors
    /// When the backup cannot be written.
    fn delete_backup(&self, _cluster: &ClusterBackup) -> anyhow::Result<Vec<DeletedBackup>> {
        anyhow::bail!("this server cannot delete backups")
    }

    /// Asks the volume's archiver to take a snapshot, or to drop it.
    ///
    /// # Errors
    /// When the backup cannot be written.
    fn request_snapshot(&self, volume: VolumeId, name: &str, wanted: bool) -> anyhow::Result<()>;

    /// The moment of a snapshot, once it has been taken.
    ///
    /// # Errors
    /// When the backup cannot be read.
    fn snapshot_time(&self, volume: VolumeId, name: &str) -> anyhow::Result<Option<Time>>;

    /// Creates volume `name` from the backup of `source`, in place of what an interrupted attempt has left.
    ///
    /// # Errors
    /// When the point cannot be restored.
    fn restore(&self, source: VolumeId, point: &Point, name: &str) -> anyhow::Result<VolumeInfo>;

    /// The same from a live volume, sharing its page files.
    ///
    /// # Errors
    /// When too few of its nodes can take part.
    fn clone_volume(&self, source: &VolumeInfo, name: &str) -> anyhow::Result<()>;

    /// The backups that can be read, with their snapshots. Without this, the API knows only the snapshots that it has
    /// taken itself.
    ///
    /// # Errors
    /// When the backup cannot be listed.
    fn snapshots(&self) -> anyhow::Result<Vec<admin::snapshots::Backup>> {
        Ok(Vec::new())
    }
}
