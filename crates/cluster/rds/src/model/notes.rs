//! Annotations: what this API keeps with the control plane's records, written atomically with them.

use std::collections::BTreeMap;
use std::str::FromStr;

pub(crate) use registry::{DELETION_PROTECTION, INHERITED_MASTER};
use registry::{DbCluster, EngineVersion, Parameters, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::{Point, Time};

pub(crate) const CREATED: &str = "created";
pub(crate) const COPY_TAGS: &str = "copy-tags-to-snapshot";
pub(crate) const MINOR_UPGRADES: &str = "auto-minor-version-upgrade";
/// A `BackupRetentionPeriod` that is only shown: zero, or one that 0.2.0 took while it kept the installation's.
pub(crate) const RETENTION_DAYS: &str = "backup-retention-days";
/// Whether the deletion in [`OPERATION`] includes the backup.
pub(crate) const DELETE_BACKUP: &str = "delete-automated-backups";
pub(crate) const BACKTRACK_WINDOW: &str = "backtrack-window-seconds";
pub(crate) const BACKUP_WINDOW: &str = "backup-window";
pub(crate) const MAINTENANCE_WINDOW: &str = "maintenance-window";
pub(crate) const CAPACITY_MIN: &str = "capacity-min";
pub(crate) const CAPACITY_MAX: &str = "capacity-max";
/// The `EngineVersion` that was asked for, such as a minor version.
pub(crate) const ENGINE_VERSION: &str = "engine-version";
pub(crate) const SUBNET_GROUP: &str = "subnet-group";
/// In a clone, the id of the cluster that its line of clones began with.
pub(crate) const CLONE_GROUP: &str = "clone-group";
/// The database of a copy, which it has from its source.
pub(crate) const DATABASE: &str = "database";
pub(crate) const GROUP: &str = "parameter-group";
/// The revision of the group that the record's parameters come from.
pub(crate) const GROUP_REVISION: &str = "parameter-group-revision";
/// What a cluster's group set at that revision, as JSON. The cluster's other parameters come from `--set`.
pub(crate) const GROUP_VALUES: &str = "parameter-group-values";
/// An [`Operation`].
pub(crate) const OPERATION: &str = admin::snapshots::API_OPERATION;
/// Why the operation that was to create the cluster has failed.
pub(crate) const FAILURE: &str = "failure";
const TAG: &str = "tag:";

/// Annotations to set, or with `None` to remove.
pub(crate) type Edits = BTreeMap<String, Option<String>>;
pub(crate) type Tags = BTreeMap<String, String>;

/// Work on a cluster that the reconciler has yet to finish (rule A3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    Restore {
        #[serde(with = "text")]
        source: VolumeId,
        point: Point,
    },
    Clone {
        #[serde(with = "text")]
        source: VolumeId,
    },
    Backtrack(super::backtracks::Backtrack),
    /// Becomes the primary of this global cluster, or a secondary if that has one.
    Join {
        global: String,
        /// The primary's control plane.
        primary: Option<String>,
    },
    Rename {
        to: String,
        /// A volume with a new name counts as a copy, so one that was active is activated again.
        was_active: bool,
    },
    Upgrade(Upgrade),
    Delete {
        /// The final snapshot's identifier, and its name in the backup.
        snapshot: Option<(String, String)>,
    },
}

/// A major upgrade, and the parameter groups that the cluster and its instances get after it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Upgrade {
    pub to: EngineVersion,
    /// As it was asked for.
    pub label: String,
    pub cluster_group: Option<String>,
    pub instance_group: Option<String>,
}

impl Operation {
    pub fn of(cluster: &DbCluster) -> Option<Operation> {
        serde_json::from_str(cluster.annotations.get(OPERATION)?).ok()
    }

    /// The global cluster that the cluster has yet to join.
    pub fn joins(cluster: &DbCluster) -> Option<String> {
        match Operation::of(cluster)? {
            Operation::Join { global, .. } => Some(global),
            _ => None,
        }
    }

    pub fn to_note(&self) -> String {
        serde_json::to_string(self).expect("an operation is plain values")
    }
}

pub(crate) fn get<T: FromStr>(notes: &Parameters, name: &str) -> Option<T> {
    notes.get(name)?.parse().ok()
}

pub(crate) fn is_set(notes: &Parameters, name: &str) -> bool {
    get(notes, name) == Some(true)
}

pub(crate) fn created(notes: &Parameters) -> Option<Time> {
    Time::parse(notes.get(CREATED)?)
}

pub(crate) fn edit(name: &str, value: Option<String>) -> Edits {
    Edits::from([(name.to_owned(), value)])
}

/// The annotations of a new record.
pub(crate) fn initial(edits: Edits, tags: Tags) -> Parameters {
    let edits = edits.into_iter().chain(tag_edits(&Tags::new(), &tags));
    let notes = edits.filter_map(|(name, value)| Some((name, value?)));
    notes.chain([(CREATED.to_owned(), Time::now().to_string())]).collect()
}

pub(crate) fn tags(notes: &Parameters) -> Tags {
    let tag =
        |(name, value): (&String, &String)| Some((name.strip_prefix(TAG)?.into(), value.clone()));
    notes.iter().filter_map(tag).collect()
}

pub(crate) fn tag_edits(old: &Tags, new: &Tags) -> Edits {
    old.keys().chain(new.keys()).map(|key| (format!("{TAG}{key}"), new.get(key).cloned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_reads_which_snapshot_an_operation_needs() {
        let (source, own) = (VolumeId(1), VolumeId(2));
        let restore = Operation::Restore { source, point: Point::Snapshot("key".into()) };
        let delete = Operation::Delete { snapshot: Some(("name".into(), "key".into())) };
        for (operation, needed, other) in [(restore, source, own), (delete, own, source)] {
            let notes = Parameters::from([(OPERATION.to_owned(), operation.to_note())]);
            let needs =
                |volume, key| admin::snapshots::is_needed_by(&notes, Some(own), volume, key);
            assert!(needs(needed, "key"), "{operation:?}");
            assert!(!needs(other, "key") && !needs(needed, "name"), "{operation:?}");
        }
    }
}
