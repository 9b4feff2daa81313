//! Deletes the backup of a cluster that was deleted with `DeleteAutomatedBackups`, once its volumes are gone.

use admin::backups::ClusterBackup;

use crate::Api;
use crate::model::events::{MESSAGE_BYTES_MAX, Source};
use crate::model::notes::Operation;
use crate::model::snapshots::{self, Snapshot};
use crate::model::state::is_being_removed;
use crate::model::store::Stored;

/// The folder of those decisions in the control store.
pub(super) const FOLDER: &str = "rds/backup-deletions/";
/// A deletion is never given up, but reported when so many steps have failed.
const REPORTED_AFTER: u32 = 3;

pub(super) fn step(api: &Api, marked: &ClusterBackup, failures: u32) -> anyhow::Result<()> {
    let (control, source) = (&api.control, Source::cluster(marked.name()));
    // Read first: a cluster's record goes after its volumes.
    let is_deleting = control.clusters()?.iter().map(|status| &status.cluster).any(|cluster| {
        let has_operation = matches!(Operation::of(cluster), Some(Operation::Delete { .. }));
        cluster.name == marked.name() && (has_operation || is_being_removed(cluster))
    });
    if !marked.is_due(control)? {
        let is_its_copy = |record: &Stored<Snapshot>| {
            record.value.source.is_some() && record.value.volume_name() == marked.name()
        };
        return if is_deleting || snapshots::all(control)?.iter().any(is_its_copy) {
            Ok(())
        } else {
            marked.unmark(control)
        };
    }
    let report = |category, message: String| {
        source.record(
            control,
            category,
            &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)],
        );
    };
    let deleted = api.backend.delete_backup(marked).inspect_err(|error| {
        if failures + 1 == REPORTED_AFTER {
            report("failure", format!("Automated backups cannot be deleted yet: {error:#}"));
        }
    })?;
    let pinned = deleted.iter().find(|backup| backup.kept_for_restore_time.is_some());
    let rest = pinned.map(|backup| {
        format!(", but for what a restore may need; see `sixfold backup delete {}`", backup.id)
    });
    report("deletion", format!("Automated backups deleted{}", rest.unwrap_or_default()));
    Ok(())
}
