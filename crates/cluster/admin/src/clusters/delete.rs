//! Deletes a cluster together with its backup (rule O31).

use anyhow::{Context as _, ensure};
use backup::catalog::check_owner;
use registry::{Client, ClusterChange, ClusterPhase, ProblemCode};

use super::wait::wait;
use crate::Progress;
use crate::backups::{ClusterBackup, DeletedBackup, own_bucket};

/// The command line's decisions in the control store.
const FOLDER: &str = "backup/deletions/";

/// Returns when both are gone. After an interruption it goes on, even if the cluster is gone already.
pub fn delete_with_backup(
    control: &Client,
    name: &str,
    progress: &dyn Progress,
) -> anyhow::Result<Vec<DeletedBackup>> {
    let bucket = own_bucket(control)?;
    control.backup_history().context("--delete-backup needs a control plane of this release")?;
    check_owner(&bucket, Some(control.topology()?.cluster))?;
    let prefix = format!("{FOLDER}{name}/");
    match control.cluster(name) {
        Ok(found) => {
            // What an interrupted command left may be about an earlier cluster, whose backup was then kept.
            if !matches!(found.cluster.phase, ClusterPhase::Deleting { .. }) {
                for earlier in ClusterBackup::marked(control, &prefix)? {
                    earlier.unmark(control)?;
                }
            }
            let marked = ClusterBackup::mark(control, FOLDER, name)?;
            let request = vec![ClusterChange::Delete { keep_volume: false }];
            let status = control.change_cluster(name, request).inspect_err(|error| {
                if let Some(marked) = marked.as_ref().filter(|_| !error.is_temporary()) {
                    marked.unmark(control).ok(); // it has no effect while its volumes exist
                }
            })?;
            let left = wait(control, status, None, progress)?;
            ensure!(left.is_none(), "cluster {name} was not deleted");
        }
        Err(error) if error.code() == Some(ProblemCode::NotFound) => ensure!(
            !ClusterBackup::marked(control, &prefix)?.is_empty(),
            "there is no cluster {name}; to delete the backup of a deleted one, run `sixfold backup delete {name}`"
        ),
        Err(error) => return Err(error.into()),
    }
    let mut deleted = Vec::new();
    for marked in ClusterBackup::marked(control, &prefix)? {
        ensure!(
            marked.is_due(control)?,
            "cluster {name} was deleted with --keep-volume; delete its volumes, and run this again"
        );
        deleted.extend(marked.delete(control, &bucket, progress)?);
    }
    Ok(deleted)
}
