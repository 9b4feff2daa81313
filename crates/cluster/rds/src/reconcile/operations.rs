//! One step of a cluster's operation. Each first looks whether an earlier attempt has done the work.

use admin::backups::ClusterBackup;
use admin::{Progress, volumes};
use anyhow::{Context as _, ensure};
use input::abbreviate;
use registry::{Client, ClusterChange, DbCluster, DeleteVolume, GlobalChange, VolumeInfo};

use super::{rename, upgrade};
use crate::model::backtracks::{self, Backtrack, HISTORY_MAX};
use crate::model::events::Source;
use crate::model::notes::{self, Operation};
use crate::model::snapshots::{self, Status};
use crate::model::store::{self, CONFLICT};
use crate::standard::Log;
use crate::{Api, Point};

/// An operation is given up when so many steps have failed for a reason that may not pass.
const FAILURES_MAX: u32 = 3;

/// Whether a step failed only because the control plane was away or a record had changed.
pub(super) fn is_passing(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let own = cause.downcast_ref::<crate::Error>();
        own.is_some_and(|error| error.code == CONFLICT || error.status() == 503)
            || cause.downcast_ref::<registry::Error>().is_some_and(|error| {
                error.is_temporary() || error.code() == Some(registry::ProblemCode::Changed)
            })
    })
}

pub(super) fn step(
    api: &Api,
    cluster: &DbCluster,
    operation: &Operation,
    failures: u32,
) -> anyhow::Result<()> {
    let outcome = match operation {
        Operation::Restore { source, point } => unless_created(api, cluster, || {
            api.backend.restore(*source, point, &cluster.name).map(drop)
        }),
        Operation::Clone { source } => unless_created(api, cluster, || {
            api.backend.clone_volume(&api.control.volume(*source)?, &cluster.name)
        }),
        Operation::Backtrack(backtrack) => match rewind(api, cluster, backtrack) {
            // The wait is long, so it is not repeated.
            Ok(volume) => {
                let waited = volumes::verify_replacement(&api.control, &volume, "rewound", &Log);
                let failure = waited.err().map(|error| format!("{error:#}"));
                return finish(api, cluster, operation, failure.as_deref());
            }
            Err(error) => Err(error),
        },
        Operation::Rename { to, was_active } => {
            rename::step(&api.control, cluster, to, *was_active)
        }
        Operation::Upgrade(wanted) => {
            let progress = ClusterProgress { control: &api.control, cluster: &cluster.name };
            match upgrade::run(&api.control, cluster, wanted, &progress) {
                // Each attempt may stop the writer, so it is not repeated.
                Err(error) if !is_passing(&error) => {
                    return finish(api, cluster, operation, Some(&format!("{error:#}")));
                }
                outcome => outcome.map(|()| true),
            }
        }
        Operation::Join { global, primary } => join(api, cluster, global, primary.as_deref()),
        Operation::Delete { snapshot } => delete(api, cluster, snapshot.as_ref()),
    };
    match outcome {
        Ok(false) => Ok(()),
        Ok(true) => finish(api, cluster, operation, None),
        Err(error) if is_passing(&error) || failures + 1 < FAILURES_MAX => Err(error),
        Err(error) => finish(api, cluster, operation, Some(&format!("{error:#}"))),
    }
}

/// Removes the operation from the cluster's record, and says how it ended.
fn finish(
    api: &Api,
    cluster: &DbCluster,
    operation: &Operation,
    failure: Option<&str>,
) -> anyhow::Result<()> {
    let (control, now) = (&api.control, api.control.cluster(&cluster.name)?.cluster);
    if now.id != cluster.id || Operation::of(&now).as_ref() != Some(operation) {
        return Ok(());
    }
    let (what, creates) = match operation {
        Operation::Restore { .. } => ("Restore", true),
        Operation::Clone { .. } => ("Clone", true),
        Operation::Join { .. } => ("Joining the global cluster", true),
        Operation::Backtrack(_) => ("Backtrack", false),
        Operation::Rename { .. } => ("Rename", false),
        Operation::Upgrade(_) => ("Upgrade", false),
        Operation::Delete { .. } => ("Deletion", false),
    };
    if let Operation::Backtrack(backtrack) = operation {
        store::update(control, &backtracks::key(cluster), |all: &mut Vec<Backtrack>| {
            all.retain(|other| other.id != backtrack.id);
            all.push(Backtrack { succeeded: Some(failure.is_none()), ..backtrack.clone() });
            all.drain(..all.len().saturating_sub(HISTORY_MAX));
        })?;
    }
    let failure = failure.map(|why| format!("{what} failed: {}", abbreviate(why, 800)));
    let mut edits = notes::edit(notes::OPERATION, None);
    edits.extend(
        failure
            .iter()
            .filter(|_| creates)
            .map(|why| (notes::FAILURE.to_owned(), Some(why.clone()))),
    );
    let mut changes = vec![ClusterChange::Annotate(edits)];
    if failure.is_none() && matches!(operation, Operation::Delete { .. }) {
        changes.push(ClusterChange::Delete { keep_volume: false });
    }
    let is_deleted = changes.len() > 1;
    changes.extend(matches!(operation, Operation::Rename { .. }).then_some(ClusterChange::Start));
    control.change_cluster_at(&now.name, Some(now.version), changes)?;
    match failure {
        Some(why) => Source::cluster(&now.name).record(control, "failure", &why),
        None if is_deleted => {}
        None => {
            Source::cluster(&now.name).record(control, "notification", &format!("{what} completed"))
        }
    }
    Ok(())
}

fn volume(control: &Client, name: &str) -> Result<Option<VolumeInfo>, registry::Error> {
    control.volume_named(name)
}

fn unless_created(
    api: &Api,
    cluster: &DbCluster,
    create: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    if volume(&api.control, &cluster.name)?.is_none() {
        create()?;
    }
    Ok(true)
}

/// Returns the volume that has the cluster's name afterwards.
fn rewind(api: &Api, cluster: &DbCluster, backtrack: &Backtrack) -> anyhow::Result<VolumeInfo> {
    let control = &api.control;
    let current = volume(control, &cluster.name)?.context("the cluster's volume was deleted")?;
    if current.id != backtrack.replaced {
        return Ok(current);
    }
    // It has another version if it is from before an upgrade. A deleted volume's is known only after the restore.
    if let Ok(source) = control.volume_with_engine(backtrack.source) {
        volumes::check_servable(control, &current, &source.engine, &Log)?;
    }
    let restore = |staged: &str| {
        let new = api.backend.restore(backtrack.source, &Point::Time(backtrack.to), staged)?;
        let engine = control.volume_with_engine(new.id)?.engine;
        if let Err(refusal) = volumes::check_servable(control, &current, &engine, &Log) {
            control.delete_volume(new.id, &DeleteVolume { force: true })?;
            return Err(refusal);
        }
        Ok(new)
    };
    let progress = ClusterProgress { control, cluster: &cluster.name };
    Ok(volumes::rewind(control, &current, restore, &progress)?.volume)
}

/// Progress goes to the log, and a warning becomes an event of the cluster.
struct ClusterProgress<'a> {
    control: &'a Client,
    cluster: &'a str,
}

impl Progress for ClusterProgress<'_> {
    fn say(&self, line: &str) {
        Log.say(line);
    }

    fn warn(&self, warning: &str) {
        let message = format!("Warning: {warning}");
        Source::cluster(self.cluster).record(self.control, "notification", &message);
    }
}

fn join(
    api: &Api,
    cluster: &DbCluster,
    global: &str,
    primary: Option<&str>,
) -> anyhow::Result<bool> {
    let own = volume(&api.control, &cluster.name)?;
    let Some(primary) = primary else {
        // The database is created by the cluster's first instance, which may come much later.
        let has_database = own.is_some_and(|volume| volume.initialized);
        if has_database {
            api.control.create_global(&api.new_global(global, &cluster.name))?;
        }
        return Ok(has_database);
    };
    let Some(own) = own else {
        let (region, control) = (api.config.region.clone(), api.config.advertised_control.clone());
        let change =
            GlobalChange::AddRegion { region, control, volume: Some(cluster.name.clone()) };
        Client::new(primary).change_global(global, &change)?;
        return Ok(false);
    };
    Ok(api.control.global_of(own.id, None)?.is_some())
}

/// Prepares a deletion, which [`finish`] then hands to the control plane: waits for the instances to be gone, so that
/// the final snapshot has every commit, and for every snapshot to be taken.
fn delete(api: &Api, cluster: &DbCluster, last: Option<&(String, String)>) -> anyhow::Result<bool> {
    let control = &api.control;
    if !cluster.instances.is_empty() {
        return Ok(false);
    }
    let all = snapshots::all(control)?;
    if let Some((name, backup_name)) = last {
        let Some(snapshot) = all.iter().map(|of| &of.value).find(|of| of.name == *name) else {
            let volume =
                volume(control, &cluster.name)?.context("the cluster's volume was deleted")?;
            snapshots::new(cluster, volume.id, name, backup_name.clone()).save(control)?;
            return Ok(false);
        };
        ensure!(snapshot.backup_name == *backup_name, "another snapshot has taken the name {name}");
        ensure!(
            matches!(snapshot.status, Status::Creating | Status::Available),
            "snapshot {name} was not taken"
        );
    }
    if all.iter().any(|of| of.value.cluster_id == cluster.id && of.value.status == Status::Creating)
    {
        return Ok(false);
    }
    if notes::is_set(&cluster.annotations, notes::DELETE_BACKUP) {
        ClusterBackup::mark(control, super::backups::FOLDER, &cluster.name)?;
    }
    if let Some(history) = store::get::<Vec<Backtrack>>(control, &backtracks::key(cluster))? {
        let is_replaced =
            |of: &&VolumeInfo| history.value.iter().any(|backtrack| backtrack.replaced == of.id);
        for volume in control
            .volumes_in_brief()?
            .iter()
            .filter(|of| registry::is_set_aside(&of.name))
            .filter(is_replaced)
        {
            control.delete_volume(volume.id, &DeleteVolume { force: true })?;
        }
        history.delete(control)?;
    }
    Ok(true)
}
