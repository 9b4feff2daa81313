//! Snapshots. A record adds the API's fields to a snapshot in a volume's backup, and outlives its cluster.

use admin::snapshots::{API_RECORDS as FOLDER, unique_key};
use registry::{Client, DbCluster, EngineVersion, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::login::Login;
use super::notes::{self, Tags};
use super::store::{self, Stored};
use crate::{Point, Result, Time, keys};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    Creating,
    Available,
    Deleting,
    Failed,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub name: String,
    pub status: Status,
    #[serde(with = "text")]
    pub volume: VolumeId,
    pub backup_name: String,
    pub time: Time,
    pub cluster: String,
    pub cluster_id: u64,
    pub cluster_created: Option<Time>,
    pub engine: EngineVersion,
    pub port: u16,
    #[serde(flatten)]
    pub login: Login,
    pub tags: Tags,
    /// Whether the backup's location does not show it, although nobody has deleted it: the backup has moved.
    #[serde(default)]
    pub is_missing: bool,
    /// What it is a copy of (rule A10).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Original>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Original {
    pub name: String,
    #[serde(with = "text")]
    pub volume: VolumeId,
    pub point: Point,
}

/// Begins the identifier of an automated snapshot.
pub(crate) const AUTOMATED: &str = "rds:";

impl Snapshot {
    pub fn is_automated(&self) -> bool {
        self.name.starts_with(AUTOMATED)
    }

    /// Where it is in its volume's backup.
    pub fn point(&self) -> Point {
        if self.is_automated() {
            Point::Time(self.time)
        } else {
            Point::Snapshot(self.backup_name.clone())
        }
    }

    /// The name of the volume that it is taken from. A copy has a temporary one.
    pub fn volume_name(&self) -> String {
        let unique = self.backup_name.rsplit('_').next().unwrap_or_default();
        self.source
            .as_ref()
            .map_or_else(|| self.cluster.clone(), |_| format!("snapshot-copy-{unique}"))
    }

    /// Whether the command line took it. Its key is then its name, which a later snapshot may have too. The API's keys
    /// are unique, and end with a suffix that the identifier lacks.
    pub fn has_plain_key(&self) -> bool {
        self.name.ends_with(&self.backup_name.to_ascii_lowercase())
    }

    /// `None` if it was found in the backup after its cluster had been deleted.
    pub fn master_user(&self) -> Option<&str> {
        (self.cluster_id != 0 || self.login.has_master()).then(|| self.login.user(&self.engine))
    }
}

/// A name in the backup that no earlier snapshot of the volume can have had.
pub(crate) fn new_backup_name(name: &str) -> String {
    unique_key(name, u32::from_str_radix(&keys::random(8), 16).expect("hexadecimal digits"))
}

/// The record of a snapshot that is yet to be taken.
pub(crate) fn new(
    cluster: &DbCluster,
    volume: VolumeId,
    name: &str,
    backup_name: String,
) -> Stored<Snapshot> {
    let copies_tags = notes::is_set(&cluster.annotations, notes::COPY_TAGS);
    let snapshot = Snapshot {
        name: name.to_owned(),
        status: Status::Creating,
        volume,
        backup_name,
        time: Time::now(),
        cluster: cluster.name.clone(),
        cluster_id: cluster.id,
        cluster_created: notes::created(&cluster.annotations),
        engine: cluster.engine.clone(),
        port: cluster.port,
        login: Login::of(cluster),
        tags: if copies_tags { notes::tags(&cluster.annotations) } else { Tags::new() },
        is_missing: false,
        source: None,
    };
    Stored::new(format!("{FOLDER}{name}"), snapshot)
}

pub(crate) fn all(control: &Client) -> Result<Vec<Stored<Snapshot>>> {
    store::list(control, FOLDER)
}

/// What a name in lower case can mean: the snapshot with that identifier, or else those that the command line took as
/// `NAME` or that are `VOLUME_ID.NAME`.
pub(crate) fn matching<'a>(all: &'a [Stored<Snapshot>], name: &str) -> Vec<&'a Stored<Snapshot>> {
    if let Some(exact) = all.iter().find(|record| record.value.name == name) {
        return vec![exact];
    }
    let is_meant = |snapshot: &Snapshot| {
        let key = snapshot.backup_name.to_ascii_lowercase();
        snapshot.has_plain_key() && (name == key || name == format!("{}.{key}", snapshot.volume))
    };
    all.iter().filter(|record| is_meant(&record.value)).collect()
}

/// An available snapshot of volume 1, whose cluster is unknown.
#[cfg(test)]
pub(crate) fn example(name: &str, key: &str, time: i64) -> Snapshot {
    Snapshot {
        name: name.to_owned(),
        status: Status::Available,
        volume: VolumeId(1),
        backup_name: key.to_owned(),
        time: Time(time),
        cluster: "main".to_owned(),
        cluster_id: 0,
        cluster_created: None,
        engine: EngineVersion::new("postgresql", "15"),
        port: 5432,
        login: Login::default(),
        tags: Tags::new(),
        is_missing: false,
        source: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_name_means_the_apis_snapshot_or_else_the_command_lines() {
        let all = [
            ("main.one", "One"),
            ("main.both", "both"),
            ("two.both", "both"),
            ("main.own", "own"),
            ("own", "own._abc123"),
        ]
        .map(|(name, key)| Stored::new(String::new(), example(name, key, 10)));
        let meant = |name: &str| -> Vec<String> {
            matching(&all, name).iter().map(|record| record.value.name.clone()).collect()
        };
        for name in ["one", "main.one", &format!("{}.one", VolumeId(1))] {
            assert_eq!(meant(name), ["main.one"]);
        }
        assert_eq!(meant("both"), ["main.both", "two.both"]);
        assert_eq!(meant("own"), ["own"]);
        assert!(meant("two.one").is_empty());
    }

    #[test]
    fn the_master_user_of_an_unknown_cluster_is_not_guessed() {
        let found = example("s", "s", 10);
        assert_eq!(found.master_user(), None);
        assert_eq!(Snapshot { cluster_id: 7, ..found }.master_user(), Some("postgres"));
    }
}
