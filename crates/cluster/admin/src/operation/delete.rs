//! The deletion of a cluster, after its snapshots are in the backup, and on request of that backup (rules O31, O45).

use anyhow::{Context as _, bail, ensure};
use backup::catalog::{self, check_owner};
use registry::{Client, ClusterPhase, ClusterRecord, ClusterUpdate, DbState, ObservedCluster};
use runtime::lock;

use super::job::{Job, Pending};
use super::kind::{Kind, Retry, Step};
use super::record::cluster_named;
use crate::Progress;
use crate::backups::{ClusterBackup, DeletedBackup, own_bucket};
use crate::front_end::FrontEnd;
use crate::records::backtracks::{self, Backtrack};
use crate::records::operations::{Delete, Entry, Join, Operation};
use crate::records::snapshots::{self, Snapshot, Status};
use crate::records::{imports, store};
use crate::refusal::{Field, Reason};
use crate::volumes::lookup;

/// The decisions to delete a backup, in the control store.
const FOLDER: &str = "backup/deletions/";
/// The deletion of a backup is never given up, but reported when so many attempts have failed.
const REPORTED_AFTER: u32 = 3;

/// The end of a refusal that deletion protection causes.
#[must_use]
pub fn how_to_unprotect(cluster: &str) -> String {
    format!(
        "disable deletion protection first, with `aws rds modify-db-cluster --endpoint-url URL \
         --db-cluster-identifier {cluster} --no-deletion-protection`"
    )
}

/// Refuses to delete this cluster, with its volume or without.
pub fn check_deletion(
    front: &FrontEnd,
    status: &ObservedCluster,
    keeps_volume: bool,
) -> anyhow::Result<()> {
    let cluster = &status.cluster;
    let name = &cluster.name;
    front.check_may_change(cluster)?;
    super::conflicts::check_known(cluster)?;
    super::conflicts::check_not_deployed(&front.control, name)?;
    // The Terraform provider matches on "disable deletion pro" and on "is a part of a global cluster".
    Field::Cluster.require(!cluster.options.deletion_protection, Reason::Incompatible, || {
        format!("cluster {name} is protected; {}", how_to_unprotect(name))
    })?;
    if let Some(volume) = lookup(&front.control, name)?.filter(|_| !keeps_volume)
        && let Some(view) = front.control.global_of(volume.id, None)?
    {
        let (global, region) = (&view.config.name, &view.region);
        let message = format!(
            "cluster {name} is a part of a global cluster; detach it from global database {global} first, with \
             `sixfold global remove-region {region} --name {global}`"
        );
        return Err(Field::Cluster.refuse(Reason::State, message));
    }
    let is_empty = status.instances.iter().all(|instance| instance.state == DbState::Deleting);
    Field::Cluster.require(is_empty || !front.limits.deletes_only_empty, Reason::State, || {
        format!("cluster {name} still has DB instances; delete them first")
    })
}

impl Kind for Delete {
    type Output = Vec<DeletedBackup>;

    const NAME: &str = "delete";
    const NOUN: &str = "deletion";
    const TITLE: &str = "Deletion";
    const DELETES: bool = true;
    const STEPS: &[Step<Self>] = &[
        Step { name: "finish its snapshots", run: finish_snapshots, retry: Retry::Limited },
        Step { name: "delete the cluster", run: delete_cluster, retry: Retry::Limited },
        Step { name: "delete its backup", run: delete_backup, retry: Retry::Always },
    ];

    fn stored(self) -> Operation {
        Operation::Delete(self)
    }

    /// Without the cluster, it goes on with a backup that an earlier deletion has left.
    fn check(&self, front: &FrontEnd, name: &str, _: &dyn Progress) -> anyhow::Result<()> {
        let control = &front.control;
        // A server's requests do not wait for the bucket.
        if self.deletes_backup && front.is_command {
            let bucket = own_bucket(control)?;
            control
                .backup_history()
                .context("--delete-backup needs a control plane of this release")?;
            check_owner(&bucket, Some(control.topology()?.cluster))?;
        }
        if self.deletes_backup && cluster_named(control, name)?.is_none() {
            ensure!(
                registry::is_resource_name(name) && !marked(control, name)?.is_empty(),
                "there is no cluster {name}; to delete the backup of a deleted one, run `sixfold backup delete {name}`"
            );
            return Ok(());
        }
        let status = control.observe_cluster(name)?;
        if !self.deletes_backup {
            check_volume_goes(&status.cluster)?;
        }
        check_deletion(front, &status, false)
    }

    fn is_committed(
        &self,
        control: &Client,
        name: &str,
        steps_done: usize,
    ) -> anyhow::Result<bool> {
        Ok(steps_done > 0
            || cluster_named(control, name)?.is_none_or(|status| is_going(&status.cluster)))
    }

    fn replaces(&self, front: &FrontEnd, other: &Operation, cluster: &ClusterRecord) -> bool {
        match other {
            // One that waits for its snapshot can be told to go on without.
            Operation::Delete(_) => self.snapshot.is_none(),
            // Its last steps are for green, which stays.
            Operation::SwitchToGreen(_) => false,
            Operation::Join(Join { primary: None, .. }) if cluster.instances.is_empty() => true,
            _ => !front.limits.deletes_only_empty,
        }
    }
}

/// Refuses to report the deletion of a volume that an earlier request keeps.
fn check_volume_goes(cluster: &ClusterRecord) -> anyhow::Result<()> {
    let name = &cluster.name;
    Field::Cluster.require(cluster.phase != ClusterPhase::Deleting { keep_volume: true }, Reason::State, || {
format!("cluster {name} is already being deleted without its volume; delete that afterwards with `sixfold volume delete {name}`")
})
}

fn is_going(cluster: &ClusterRecord) -> bool {
    matches!(cluster.phase, ClusterPhase::Deleting { .. })
}

fn marked(control: &Client, name: &str) -> anyhow::Result<Vec<ClusterBackup>> {
    Ok(ClusterBackup::marked(control, &format!("{FOLDER}{name}/"))?)
}

/// The cluster, until it has been handed to the control plane.
fn remaining(job: &Job<'_>) -> anyhow::Result<Option<ClusterRecord>> {
    Ok(job.cluster()?.map(|status| status.cluster).filter(|cluster| !is_going(cluster)))
}

fn finish_snapshots(
    request: &Delete,
    job: &Job<'_>,
    _: &mut Vec<DeletedBackup>,
) -> anyhow::Result<()> {
    let Some(cluster) = remaining(job)? else { return Ok(()) };
    let all = snapshots::all(job.control)?;
    let mut all = all.iter().map(|stored| &stored.value);
    if let Some((name, key)) = &request.snapshot {
        // So that it has every commit.
        ensure!(cluster.instances.is_empty(), Pending("the instances to be deleted".to_owned()));
        let Some(last) = all.clone().find(|snapshot| snapshot.name == *name) else {
            let volume =
                lookup(job.control, &cluster.name)?.context("the cluster's volume was deleted")?;
            snapshots::new(&cluster, volume.id, name, key.clone()).save(job.control)?;
            bail!(Pending(format!("snapshot {name}")));
        };
        ensure!(last.backup_name == *key, "another snapshot has taken the name {name}");
        ensure!(
            matches!(last.status, Status::Creating | Status::Available),
            "snapshot {name} was not taken"
        );
    }
    all.try_for_each(|snapshot| {
        let is_open = snapshot.cluster_id == cluster.id && snapshot.status == Status::Creating;
        ensure!(
            !is_open || is_taken(job, snapshot)?,
            Pending(format!("snapshot {}", snapshot.name))
        );
        Ok(())
    })
}

/// An API server takes its snapshots and changes their records. A command may have to do without one.
fn is_taken(job: &Job<'_>, snapshot: &Snapshot) -> anyhow::Result<bool> {
    let Snapshot { volume, backup_name, source, .. } = snapshot;
    if !job.front.is_command {
        return Ok(false);
    }
    // A copy is made from the backup, and one whose volume has been rewound since will fail.
    let is_current = lookup(job.control, job.name())?.is_some_and(|current| current.id == *volume);
    if source.is_some() || !is_current || job.control.backup()?.config.is_none() {
        return Ok(true);
    }
    let bucket = own_bucket(job.control)?;
    if catalog::settled_snapshot(&bucket, *volume, backup_name)?.is_some() {
        return Ok(true);
    }
    catalog::request_snapshot(&bucket, *volume, backup_name, true)?;
    job.control.request_backup(*volume).ok(); // it is asked again
    Ok(false)
}

fn delete_cluster(
    request: &Delete,
    job: &Job<'_>,
    _: &mut Vec<DeletedBackup>,
) -> anyhow::Result<()> {
    let control = job.control;
    let Some(cluster) = remaining(job)? else {
        // Another request has begun to delete it, without its backup.
        if request.deletes_backup && job.is_own && cluster_named(control, job.name())?.is_some() {
            ClusterBackup::mark(control, FOLDER, job.name())?;
        }
        return Ok(());
    };
    let decision = mark(request, job)?;
    hand_over(job, &cluster, decision.as_ref())?;
    imports::forget(control, &cluster.name);
    let history = store::get::<Vec<Backtrack>>(control, &backtracks::key(cluster.id))?;
    Ok(history.map_or(Ok(()), |history| history.delete(control))?)
}

/// Stores the decision to delete the backup of the cluster's present volumes.
fn mark(request: &Delete, job: &Job<'_>) -> anyhow::Result<Option<ClusterBackup>> {
    if !request.deletes_backup {
        return Ok(None);
    }
    let current = lookup(job.control, job.name())?.map(|volume| volume.id);
    // What an interrupted request has left may be about an earlier cluster, whose backup was then kept.
    for earlier in marked(job.control, job.name())? {
        if earlier.current_volume() == current {
            return Ok(Some(earlier));
        }
        if job.front.is_command {
            earlier.unmark(job.control)?;
        }
    }
    ClusterBackup::mark(job.control, FOLDER, job.name())
}

/// The control plane removes the instances, the volumes and the record by itself.
fn hand_over(
    job: &Job<'_>,
    cluster: &ClusterRecord,
    decision: Option<&ClusterBackup>,
) -> anyhow::Result<()> {
    let mut edits = Entry::removal();
    // The check has admitted only the operator, which marks its requests like this (`control` C120).
    edits.owner = cluster.options.owner.clone().map(Some);
    let changes = vec![ClusterUpdate::Options(edits), ClusterUpdate::Delete { keep_volume: false }];
    job.change(cluster, changes).inspect_err(|error| {
        let is_refused =
            error.downcast_ref().is_some_and(|error: &registry::Error| !error.is_temporary());
        if let Some(decision) = decision.filter(|_| is_refused) {
            decision.unmark(job.control).ok(); // it has no effect while its volumes exist
        }
    })
}

fn delete_backup(
    request: &Delete,
    job: &Job<'_>,
    output: &mut Vec<DeletedBackup>,
) -> anyhow::Result<()> {
    if !request.deletes_backup {
        return Ok(());
    }
    let name = job.name();
    if cluster_named(job.control, name)?.is_some_and(|status| is_going(&status.cluster)) {
        bail!(Pending("the cluster to be deleted".to_owned()));
    }
    for decision in marked(job.control, name)? {
        if !decision.is_due(job.control)? {
            // A server's is a later cluster's decision.
            if job.is_own {
                job.fail_later(&anyhow::anyhow!(
                    "cluster {name} was deleted with --keep-volume; delete its volumes, and run this again"
                ));
            }
            continue;
        }
        let deleted = match &job.front.overrides {
            Some(overrides) => overrides.delete_backup(&decision),
            None => own_bucket(job.control)
                .and_then(|bucket| decision.delete(job.control, &bucket, job)),
        };
        let deleted = deleted.inspect_err(|error| {
            if lock(&job.live.advance).failures + 1 == REPORTED_AFTER {
                job.record_event(
                    "failure",
                    &format!("Automated backups cannot be deleted yet: {error:#}"),
                );
            }
        })?;
        if !job.is_own {
            job.record_event("deletion", &DeletedBackup::event(&deleted));
        }
        output.extend(deleted);
    }
    Ok(())
}
