//! Creates and deletes snapshots: leaves a request in the bucket, and waits until the volume's archiver has carried
//! it out.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use backup::Bucket;
use backup::catalog::{newest_index, request_snapshot, settled_snapshot};
use registry::Client;
use types::VolumeId;

use super::choice;
use super::list::{holders, of_index};
use super::names::Names;
use super::snapshot::Snapshot;
use super::usage::is_needed_by;
use crate::Progress;
use crate::volumes::find_selected;

/// Longest wait for the archiver.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Takes a snapshot with every commit that the volume has acknowledged.
pub fn create(
    control: &Client,
    bucket: &dyn Bucket,
    volume: &str,
    name: &str,
    progress: &dyn Progress,
) -> anyhow::Result<Snapshot> {
    let found = find_selected(control, volume)?;
    ensure!(found.initialized, "volume {volume} holds no database yet");
    ensure!(
        !registry::is_set_aside(volume),
        "volume {volume} was set aside by a rewind and does not change"
    );
    let id = found.id;
    if let Some(index) = newest_index(bucket, id)? {
        let names = Names::read(Some(control), index.snapshots.keys());
        let is_new = of_index(bucket, &index, &names)?
            .iter()
            .all(|other| other.name != name && other.key != name);
        ensure!(is_new, "snapshot {name} already exists; choose another name, or delete it first");
        // Otherwise the request would bring back a deleted snapshot.
        wait_until_dropped(bucket, id, name, progress)
            .with_context(|| format!("an earlier snapshot {name} is still being deleted"))?;
    }
    request_snapshot(bucket, id, name, true)?;
    let image = wait(progress, || settled_snapshot(bucket, id, name)).map_err(|error| {
        let withdrawn = request_snapshot(bucket, id, name, false);
        let outcome =
            if withdrawn.is_ok() { "was not created" } else { "may still be created later" };
        let problem = archiver_problem(control, id).map(|problem| format!(" ({problem})"));
        error.context(format!("snapshot {name} {outcome}{}", problem.unwrap_or_default()))
    })?;
    Ok(Snapshot::new(id, name, name, &image))
}

/// Deletes a snapshot of the volume with this name or id, which may have been deleted (rule O6).
pub fn delete(
    control: &Client,
    bucket: &dyn Bucket,
    volume: &str,
    name: &str,
    progress: &dyn Progress,
) -> anyhow::Result<Snapshot> {
    let volumes = control.volumes()?;
    let live = volumes.iter().find(|live| live.name == volume || live.id.to_string() == volume);
    let live = live.map(|live| live.id);
    let (holders, failure) = holders(Some(control), bucket, volume, live)?;
    if live.is_none() {
        failure.map_or(Ok(()), Err)?;
        if holders.is_empty() {
            find_selected(control, volume)?;
        }
    }
    let snapshot = choice::to_delete(&holders, live, name)?.clone();
    for cluster in control.clusters()?.into_iter().map(|status| status.cluster) {
        ensure!(
            !is_needed_by(&cluster.annotations, cluster.volume, snapshot.volume, &snapshot.key),
            "snapshot {name} is in use by cluster {}; try again when its restore or deletion has finished",
            cluster.name
        );
    }
    request_snapshot(bucket, snapshot.volume, &snapshot.key, false)?;
    // A deleted volume has no archiver.
    if volumes.iter().any(|live| live.id == snapshot.volume) {
        wait_until_dropped(bucket, snapshot.volume, &snapshot.key, progress).with_context(
            || format!("snapshot {name} will be deleted when the backup runs again"),
        )?;
    }
    Ok(snapshot)
}

fn wait_until_dropped(
    bucket: &dyn Bucket,
    volume: VolumeId,
    key: &str,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    wait(progress, || {
        let index = newest_index(bucket, volume)?;
        Ok(index.is_none_or(|index| !index.snapshots.contains_key(key)).then_some(()))
    })
}

fn wait<T>(
    progress: &dyn Progress,
    mut done: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    let mut told = begun;
    loop {
        if let Some(done) = done()? {
            return Ok(done);
        }
        ensure!(!progress.is_cancelled(), "interrupted");
        if begun.elapsed() > TIMEOUT {
            bail!("the backup did not catch up in time; see `sixfold backup status`");
        }
        if told.elapsed() >= REPORT_EVERY {
            progress.say(&format!("waiting for the backup ({} s)", begun.elapsed().as_secs()));
            told = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}

/// Why the volume's archiver makes no progress, if it says.
fn archiver_problem(control: &Client, volume: VolumeId) -> Option<String> {
    let state = control.backup().ok()?;
    let archiver = state.archivers.into_iter().find(|archiver| archiver.volume == volume)?;
    Some(format!("node {}: {}", archiver.node, archiver.problem?))
}
