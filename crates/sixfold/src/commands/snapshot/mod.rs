//! `sixfold snapshot`: named points of a backup. The command leaves a request in the bucket, and waits until the
//! volume's archiver has carried it out.

pub(crate) mod args;

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use backup::bucket::Store;
use backup::catalog::{self, newest_index, request_snapshot, settled_snapshot};
use backup::format::index::Image;
use registry::Client;
use serde_json::{Value, json};
use types::VolumeId;

use crate::output::{print_result, row, say, table};
use args::{ListSnapshotsArgs, NameArgs, SnapshotCommand};
use system::signals;

/// Longest wait for the archiver.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Runs a subcommand.
pub(crate) fn run(command: &SnapshotCommand) -> anyhow::Result<()> {
    match command {
        SnapshotCommand::Create(args) => create(args),
        SnapshotCommand::List(args) => list(args),
        SnapshotCommand::Delete(args) => delete(args),
    }
}

fn open(args: &NameArgs) -> anyhow::Result<(Store, VolumeId)> {
    let (location, name) = (args.of.cluster.backup_location()?, &args.of.volume);
    let volumes = Client::new(&args.of.cluster.control_address()?).volumes()?;
    let volume = volumes.into_iter().find(|volume| volume.name == *name);
    let volume = volume
        .with_context(|| format!("volume {name} does not exist; see `sixfold volume list`"))?;
    ensure!(volume.initialized, "volume {name} holds no database yet");
    Ok((Store::open(&location)?, volume.id))
}

fn find(bucket: &Store, volume: VolumeId, name: &str) -> anyhow::Result<Option<Image>> {
    Ok(newest_index(bucket, volume)?.and_then(|mut index| index.snapshots.remove(name)))
}

fn wait<T>(mut done: impl FnMut() -> anyhow::Result<Option<T>>) -> anyhow::Result<T> {
    let begun = Instant::now();
    let mut told = begun;
    loop {
        if let Some(done) = done()? {
            return Ok(done);
        }
        ensure!(signals::requests() == 0, "interrupted");
        if begun.elapsed() > TIMEOUT {
            bail!("the backup did not catch up in time; see `sixfold backup status`");
        }
        if told.elapsed() >= REPORT_EVERY {
            say(&format!("waiting for the backup ({} s)", begun.elapsed().as_secs()));
            told = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}

/// Why the volume's archiver makes no progress, if it says.
fn archiver_problem(args: &NameArgs, volume: VolumeId) -> Option<String> {
    let state = Client::new(&args.of.cluster.control_address().ok()?).backup().ok()?;
    let archiver = state.archivers.into_iter().find(|archiver| archiver.volume == volume)?;
    Some(format!("node {}: {}", archiver.node, archiver.problem?))
}

fn describe(name: &str, snapshot: &Image) -> Value {
    json!({ "name": name, "time": snapshot.through.to_string(), "lsn": snapshot.end.to_string() })
}

fn create(args: &NameArgs) -> anyhow::Result<()> {
    let ((bucket, volume), name) = (open(args)?, &args.name);
    let of = &args.of.volume;
    ensure!(
        !registry::is_set_aside(of),
        "volume {of} was set aside by a rewind and does not change"
    );
    let is_new = find(&bucket, volume, name)?.is_none();
    ensure!(is_new, "snapshot {name} already exists; choose another name, or delete it first");
    signals::install()?;
    request_snapshot(&bucket, volume, name, true)?;
    let snapshot = wait(|| settled_snapshot(&bucket, volume, name)).map_err(|error| {
        let withdrawn = request_snapshot(&bucket, volume, name, false);
        let outcome =
            if withdrawn.is_ok() { "was not created" } else { "may still be created later" };
        let problem = archiver_problem(args, volume).map(|problem| format!(" ({problem})"));
        error.context(format!("snapshot {name} {outcome}{}", problem.unwrap_or_default()))
    })?;
    print_result(&match args.of.json {
        true => format!("{:#}", json!({ "snapshot": describe(name, &snapshot) })),
        false => format!("created snapshot {name} at LSN {}", snapshot.end),
    })
}

fn delete(args: &NameArgs) -> anyhow::Result<()> {
    let ((bucket, volume), name) = (open(args)?, &args.name);
    let snapshot = find(&bucket, volume, name)?
        .with_context(|| format!("there is no snapshot {name}; see `sixfold snapshot list`"))?;
    request_snapshot(&bucket, volume, name, false)?;
    wait(|| Ok(find(&bucket, volume, name)?.is_none().then_some(())))
        .with_context(|| format!("snapshot {name} will be deleted when the backup runs again"))?;
    print_result(&match args.of.json {
        true => format!("{:#}", json!({ "deleted": describe(name, &snapshot) })),
        false => format!("deleted snapshot {name}"),
    })
}

fn list(args: &ListSnapshotsArgs) -> anyhow::Result<()> {
    let index = catalog::find(&Store::open(&args.source.location()?)?, &args.volume)?;
    let mut snapshots: Vec<_> = index.snapshots.iter().collect();
    snapshots.sort_by_key(|(_, snapshot)| snapshot.through);
    if args.source.json {
        let all: Vec<Value> = snapshots.iter().map(|(name, of)| describe(name, of)).collect();
        return print_result(&format!("{:#}", json!({ "snapshots": all })));
    }
    let mut rows = vec![row(["SNAPSHOT", "TIME", "LSN"])];
    for (name, snapshot) in snapshots {
        rows.push(row([name, &snapshot.through.to_string(), &snapshot.end.to_string()]));
    }
    let mut text = String::new();
    table(&mut text, &rows);
    print_result(text.trim_start())
}
