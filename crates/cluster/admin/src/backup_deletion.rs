//! Deletes the backups of volumes that no longer exist (rules O30 and O31).

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::archive::{Users, break_pins, check_no_dependents, delete_unneeded};
use backup::history::History;
use backup::{Bucket, Time, catalog};
use input::plural;
use registry::{Client, DocumentWrite, NameSuffix, text};
use runtime::Age as _;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::names::history;
use crate::records::operations::{is_needed_by, needs_moments_of};
use crate::records::snapshots::{self, Status, check_not_copied};
use crate::{Progress, wait_for};

/// An archiver has ten seconds for its last uploads.
const ARCHIVER_ENDS_WITHIN: Duration = Duration::from_secs(60);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// What becomes of a backup's snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Snapshots {
    /// A backup that has some is not touched.
    #[default]
    Refuse,
    /// They stay, with the objects that they need.
    Keep,
    /// They are deleted too.
    Delete,
}

/// How [`delete`] treats what still needs a backup.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct DeleteOptions {
    /// Its snapshots.
    pub snapshots: Snapshots,
    /// Whether to delete it although a lazy restore has pinned it, which may be another installation's. One that a
    /// volume of this installation depends on is refused all the same.
    pub ignores_restores: bool,
}

/// A backup that was deleted. The JSON field names are a contract.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct DeletedBackup {
    /// The volume's id.
    pub id: String,
    /// The keys of the snapshots that remain.
    pub kept_snapshots: Vec<String>,
    /// When a restore last read it, if what that needs remains.
    pub kept_for_restore_time: Option<String>,
}

impl DeletedBackup {
    /// The event that reports the deletion of a cluster's backups.
    #[doc(hidden)]
    #[must_use]
    pub fn event(all: &[DeletedBackup]) -> String {
        let pinned = all.iter().find(|backup| backup.kept_for_restore_time.is_some());
        let rest = pinned.map(|backup| {
            format!(", but for what a restore may need; see `sixfold backup delete {}`", backup.id)
        });
        format!("Automated backups deleted{}", rest.unwrap_or_default())
    }
}

impl std::fmt::Display for DeletedBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "deleted the backup of volume {}", self.id)?;
        if !self.kept_snapshots.is_empty() {
            write!(f, "; its snapshots remain: {}", self.kept_snapshots.join(", "))?;
        }
        if self.kept_for_restore_time.is_some() {
            let id = &self.id;
            write!(
                f,
                "; what a lazy restore may need remains until you run `sixfold backup delete {id}`"
            )?;
        }
        Ok(())
    }
}

/// Whether a volume's backup goes by this name. One that a region has kept under another name does not.
fn is_called(history: &History, volume: VolumeId, name: &str) -> bool {
    let index = history.index(volume).filter(|index| !index.name.is_empty());
    index.is_none_or(|index| NameSuffix::split(&index.name).0 == name)
}

/// Refuses to choose by name a backup whose index cannot be read, since it may go by another.
fn check_readable(
    history: &History,
    chosen: &[VolumeId],
    failures: Vec<anyhow::Error>,
) -> anyhow::Result<()> {
    let unread = chosen.iter().find(|id| history.index(**id).is_none());
    let Some((id, error)) = unread.zip(failures.into_iter().next()) else { return Ok(()) };
    Err(error.context(format!(
        "cannot tell the name of volume {id}; run this again, or give that id to `sixfold backup delete`"
    )))
}

/// Deletes the backup of the deleted volume with this id, or those of all deleted volumes that had this name. It
/// refuses before it deletes anything.
pub fn delete(
    control: &Client,
    bucket: &dyn Bucket,
    volume: &str,
    options: DeleteOptions,
    progress: &dyn Progress,
) -> anyhow::Result<Vec<DeletedBackup>> {
    catalog::check_owner(bucket, Some(control.topology()?.cluster))?;
    let stored = catalog::volumes(bucket)?;
    let mut chosen: Vec<VolumeId> =
        volume.parse().into_iter().filter(|id| stored.contains(id)).collect();
    if chosen.is_empty() {
        let (history, failures) = history(Some(control), bucket)?;
        chosen = history.of(volume).holders();
        chosen.retain(|id| stored.contains(id) && is_called(&history, *id, volume));
        check_readable(&history, &chosen, failures)?;
        chosen.reverse();
        let named =
            history.indexes.iter().filter(|index| index.name == volume && volume.contains('.'));
        chosen.extend(named.map(|index| index.volume));
    }
    ensure!(
        !chosen.is_empty(),
        "{bucket} has no backup of volume {volume}; see `sixfold backup status`"
    );
    let live = control.volumes_in_brief()?;
    // A name that is in use would lose its earlier moments.
    if let Some(found) = live.iter().find(|of| of.name == volume || of.id.to_string() == volume) {
        bail!(
            "volume {} still exists; delete it first, or give the id of a deleted one from `sixfold backup status`",
            found.name
        );
    }
    if let Some(found) = live.iter().find(|of| chosen.contains(&of.id)) {
        bail!("volume {} still exists; delete it first", found.name);
    }
    check_not_restoring(control, &chosen)?;
    // The option that answers one refusal applies to all volumes, so all are named.
    let dependencies = control.health()?.dependencies;
    let check = |id: &VolumeId| {
        check_no_dependents(bucket, *id, &dependencies)?;
        check_users(control, *id, &Users::read(bucket, *id, Time::now())?, options)
    };
    let refusals: Vec<_> =
        chosen.iter().filter_map(|id| check(id).err()).map(|error| format!("{error:#}")).collect();
    ensure!(refusals.is_empty(), "{}", refusals.join("\n"));
    let delete_chosen = |id: &VolumeId| {
        if options.snapshots == Snapshots::Delete {
            for key in Users::read(bucket, *id, Time::now())?.snapshots {
                catalog::request_snapshot(bucket, *id, &key, false)?;
            }
        }
        if options.ignores_restores {
            // A restore may have begun while the earlier ones were deleted.
            check_no_dependents(bucket, *id, &control.health()?.dependencies)?;
            break_pins(bucket, *id)?;
        }
        delete_one(control, bucket, *id, progress)
    };
    chosen.iter().map(delete_chosen).collect()
}

/// The RDS API accepts a restore before it has read anything.
fn check_not_restoring(control: &Client, chosen: &[VolumeId]) -> anyhow::Result<()> {
    chosen.iter().try_for_each(|id| check_not_copied(control, *id, None))?;
    for cluster in control.observe_clusters()?.into_iter().map(|status| status.cluster) {
        ensure!(
            !chosen.iter().any(|id| needs_moments_of(&cluster.options, *id)),
            "cluster {} is being restored from this backup; try again afterwards",
            cluster.name
        );
    }
    Ok(())
}

fn check_users(
    control: &Client,
    id: VolumeId,
    users: &Users,
    options: DeleteOptions,
) -> anyhow::Result<()> {
    ensure!(
        users.snapshots.is_empty() || options.snapshots != Snapshots::Refuse,
        "the backup of volume {id} has snapshots ({}); give --keep-snapshots or --delete-snapshots",
        users.snapshots.join(", ")
    );
    if let Some(time) = users.pinned.filter(|_| !options.ignores_restores) {
        bail!(
            "a lazy restore read the backup of volume {id} at {time}, and may still need it if it was in another \
             installation; once `sixfold volume files NAME --wait` has returned there, give --force"
        );
    }
    let doomed = users.snapshots.iter().filter(|_| options.snapshots == Snapshots::Delete);
    for cluster in control.observe_clusters()?.into_iter().map(|status| status.cluster) {
        let is_needed = |key: &&String| is_needed_by(&cluster.options, cluster.volume, id, key);
        if let Some(key) = doomed.clone().find(is_needed) {
            bail!(
                "cluster {} is being restored from snapshot {key}; try again afterwards",
                cluster.name
            );
        }
    }
    Ok(())
}

/// Deletes all that no snapshot and no restore needs.
fn delete_one(
    control: &Client,
    bucket: &dyn Bucket,
    id: VolumeId,
    progress: &dyn Progress,
) -> anyhow::Result<DeletedBackup> {
    wait_for(ARCHIVER_ENDS_WITHIN, progress, || {
        let is_running = control.backup_history()?.archiving.contains(&id);
        Ok(is_running.then(|| format!("the archiver of volume {id} is still running")))
    })?;
    let began = catalog::newest_index(bucket, id).ok().flatten().map(|index| index.created);
    progress.say(&format!("deleting the backup of volume {id}"));
    let told = Mutex::new(runtime::now());
    let report = |count: usize| {
        if let Some(mut told) = told.lock().ok().filter(|told| told.age() >= REPORT_EVERY) {
            progress.say(&format!(
                "deleting the backup of volume {id}: {} so far",
                plural(count, "object")
            ));
            *told = runtime::now();
        }
    };
    let (owner, dependencies) = (control.topology()?.cluster, control.health()?.dependencies);
    let kept = delete_unneeded(bucket, (id, owner), &dependencies, Time::now(), &report)
        .with_context(|| {
            format!("the backup of volume {id} is not deleted completely; run this again")
        })?;
    if kept.is_empty() {
        remove_snapshot_records(control, id, began.unwrap_or_default())?;
    }
    let kept_for_restore_time = kept.pinned.map(|time| time.to_string());
    Ok(DeletedBackup { id: id.to_string(), kept_snapshots: kept.snapshots, kept_for_restore_time })
}

/// Without the volume's backup, the RDS API cannot tell its snapshots from those at an earlier location.
fn remove_snapshot_records(control: &Client, id: VolumeId, began: Time) -> anyhow::Result<()> {
    for record in snapshots::all(control)? {
        let snapshot = &record.value;
        if snapshot.volume == id && snapshot.status == Status::Available && snapshot.time >= began {
            remove_document(control, record.key)?;
        }
    }
    Ok(())
}

fn remove_document(control: &Client, key: String) -> anyhow::Result<()> {
    control.write_documents(vec![DocumentWrite { key, expected: None, value: None }])?;
    Ok(())
}

/// Frees the space of a snapshot that was just deleted, if only snapshots were left of its volume's backup.
pub fn free_unused(
    control: &Client,
    bucket: &dyn Bucket,
    id: VolumeId,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    if control.volumes_in_brief()?.iter().all(|volume| volume.id != id)
        && catalog::newest_index(bucket, id)?.is_some_and(|index| index.images.is_empty())
    {
        delete_one(control, bucket, id, progress)?;
    }
    Ok(())
}

/// The decision to delete a cluster's backup with it. It is stored before the cluster goes, so that it can be carried
/// out after a crash, and never on another cluster of that name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterBackup {
    key: String,
    name: String,
    /// Those that were set aside, then the one that has the name.
    #[serde(with = "text::list")]
    volumes: Vec<VolumeId>,
}

impl ClusterBackup {
    /// Stores the decision in a folder of the control store's documents. Does nothing for a cluster without a volume.
    pub fn mark(
        control: &Client,
        folder: &str,
        name: &str,
    ) -> anyhow::Result<Option<ClusterBackup>> {
        let mut own = control.volumes_in_brief()?;
        own.retain(|volume| NameSuffix::split(&volume.name).0 == name);
        own.sort_by_key(|volume| volume.name == name);
        let Some(last) = own.last() else { return Ok(None) };
        let key = format!("{folder}{name}/{}", last.id);
        let volumes = own.iter().map(|volume| volume.id).collect();
        let marked = ClusterBackup { key: key.clone(), name: name.to_owned(), volumes };
        let value = Some(serde_json::to_value(&marked)?);
        control.write_documents(vec![DocumentWrite { key, expected: None, value }])?;
        Ok(Some(marked))
    }

    /// The decisions whose keys start with `prefix`.
    pub fn marked(control: &Client, prefix: &str) -> Result<Vec<ClusterBackup>, registry::Error> {
        let documents = control.documents(prefix)?.into_iter();
        Ok(documents.filter_map(|document| serde_json::from_value(document.value).ok()).collect())
    }

    /// Its document's key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The cluster's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The volume that had the cluster's name.
    pub(crate) fn current_volume(&self) -> Option<VolumeId> {
        self.volumes.last().copied()
    }

    /// Whether all of the cluster's volumes have been deleted.
    pub fn is_due(&self, control: &Client) -> anyhow::Result<bool> {
        Ok(control.volumes_in_brief()?.iter().all(|volume| !self.volumes.contains(&volume.id)))
    }

    /// Takes the decision back.
    pub fn unmark(&self, control: &Client) -> anyhow::Result<()> {
        remove_document(control, self.key.clone())
    }

    /// Whether a database of this name was deleted between a volume's last tenure and the first of the cluster's own.
    fn is_of_earlier_database(&self, history: &History, volume: VolumeId) -> bool {
        let tenures = || history.tenures.iter().filter(|tenure| tenure.name == self.name);
        let starts = |id: VolumeId| {
            tenures().filter(move |tenure| tenure.volume == id).map(|tenure| tenure.from_us)
        };
        let own = self.volumes.last().and_then(|last| starts(*last).min());
        let mut deletions = tenures().filter(|tenure| tenure.ended_by_deletion);
        deletions.any(|deleted| starts(volume).max() < deleted.until_us && deleted.until_us <= own)
    }

    /// Deletes the backups of the cluster's volumes and of those that they have replaced. Snapshots stay, and so does
    /// what a lazy restore needs.
    pub fn delete(
        &self,
        control: &Client,
        bucket: &dyn Bucket,
        progress: &dyn Progress,
    ) -> anyhow::Result<Vec<DeletedBackup>> {
        let (history, failures) = history(Some(control), bucket)?;
        let (stored, live) = (catalog::volumes(bucket)?, control.volumes_in_brief()?);
        // Oldest first: without a record, an earlier volume is found only through the later ones.
        let of_name = history.of(&self.name);
        let mut chosen = self.volumes.last().map_or(Vec::new(), |last| of_name.lineage(*last));
        chosen.retain(|id| !self.volumes.contains(id) && is_called(&history, *id, &self.name));
        chosen.retain(|id| stored.contains(id));
        check_readable(&history, &chosen, failures)?;
        chosen.reverse();
        chosen
            .extend(self.volumes.iter().filter(|id| !self.is_of_earlier_database(&history, **id)));
        chosen.retain(|id| stored.contains(id) && live.iter().all(|volume| volume.id != *id));
        check_not_restoring(control, &chosen)?;
        let deleted = chosen.iter().map(|id| delete_one(control, bucket, *id, progress));
        let deleted = deleted.collect::<anyhow::Result<_>>()?;
        self.unmark(control).map(|()| deleted)
    }
}

#[cfg(test)]
mod tests {
    use backup::Index;

    use super::*;

    #[test]
    fn a_volume_that_an_earlier_database_has_set_aside_is_not_the_clusters() {
        let tenure = |(number, is_deleted): (u8, bool)| {
            let from = 10 * i64::from(number);
            let mut tenure =
                registry::Tenure::new("shop".to_owned(), VolumeId(number.into()), from);
            (tenure.until_us, tenure.ended_by_deletion) = (Some(from + 10), is_deleted);
            tenure
        };
        let tenures = [(1, false), (2, true), (3, false), (4, true)].map(tenure);
        let history = History::new(tenures.to_vec(), Vec::new());
        let volumes = [1, 3, 4].map(VolumeId);
        let marked = ClusterBackup {
            key: String::new(),
            name: "shop".to_owned(),
            volumes: volumes.to_vec(),
        };
        let earlier = volumes.map(|id| marked.is_of_earlier_database(&history, id));
        assert_eq!(earlier, [true, false, false]);
    }

    #[test]
    fn a_backup_whose_index_cannot_be_read_is_not_chosen_by_name() {
        let (read, unread) = (VolumeId(1), VolumeId(2));
        let history = History::new(Vec::new(), vec![Index { volume: read, ..Index::default() }]);
        let failures = || vec![anyhow::anyhow!("the store does not answer")];
        let error = check_readable(&history, &[read, unread], failures()).expect_err("refused");
        assert!(error.to_string().contains(&unread.to_string()), "{error}");
        check_readable(&history, &[read], failures()).expect("another volume's index");
        check_readable(&history, &[unread], Vec::new()).expect("it has no index");
    }
}
