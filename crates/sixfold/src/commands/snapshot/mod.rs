//! `sixfold snapshot`: named points of a backup.

pub(crate) mod args;

use admin::Terminal;
use admin::snapshots::{self, Snapshot};
use backup::bucket::Store;
use registry::Client;
use serde_json::{Value, json};
use system::signals;

use crate::cli::{ClusterOption, VolumeArgs};
use crate::output::{print_either, row, table};
use args::{ListSnapshotsArgs, NameArgs, SnapshotCommand};

/// Runs a subcommand.
pub(crate) fn run(command: &SnapshotCommand) -> anyhow::Result<()> {
    match command {
        SnapshotCommand::Create(NameArgs { name, of }) => {
            let (control, bucket) = open(of)?;
            admin::operation::warn_if_unfinished(&control, &of.volume, &Terminal);
            signals::install()?;
            let snapshot = snapshots::create(&control, &bucket, &of.volume, name, &Terminal)?;
            print_either(of.json, &json!({ "snapshot": describe(&snapshot) }), || {
                format!("created snapshot {name} at LSN {}", snapshot.lsn)
            })
        }
        SnapshotCommand::List(args) => list(args),
        SnapshotCommand::Delete(NameArgs { name, of }) => {
            let (control, bucket) = open(of)?;
            let snapshot = snapshots::delete(&control, &bucket, &of.volume, name, &Terminal)?;
            print_either(of.json, &json!({ "deleted": describe(&snapshot) }), || {
                format!("deleted snapshot {name}")
            })
        }
    }
}

fn open(args: &VolumeArgs<ClusterOption>) -> anyhow::Result<(Client, Store)> {
    let location = args.cluster.backup_location()?;
    let control = Client::new(&args.cluster.control_address()?);
    admin::backups::wait_for_directory(&control, &location);
    Ok((control, Store::open(&location)?))
}

fn describe(snapshot: &Snapshot) -> Value {
    json!({
        "name": snapshot.name,
        "time": snapshot.time.to_string(),
        "lsn": snapshot.lsn.to_string(),
        "volume_id": snapshot.volume.to_string(),
    })
}

fn list(args: &ListSnapshotsArgs) -> anyhow::Result<()> {
    let bucket = Store::open(&args.source.location()?)?;
    let control = args.source.cluster.control_address().ok().map(|address| Client::new(&address));
    let all = snapshots::list(control.as_ref(), &bucket, &args.volume)?;
    if all.is_empty() && !args.source.json {
        system::say(&format!("volume {} has no snapshots; --volume names another", &*args.volume));
    }
    let described: Vec<Value> = all.iter().map(describe).collect();
    print_either(args.source.json, &json!({ "snapshots": described }), || {
        let mut rows = vec![row(["SNAPSHOT", "TIME", "LSN", "VOLUME ID"])];
        for Snapshot { name, time, lsn, volume, .. } in &all {
            rows.push(row([name, &time.to_string(), &lsn.to_string(), &volume.to_string()]));
        }
        let mut text = String::new();
        table(&mut text, &rows);
        text.trim_start().to_owned()
    })
}
