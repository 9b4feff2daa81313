//! `volume rewind` under a writer, a replica and the router: twice, undone, and with the control store lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to};
use tests::hard::value;
use tests::{Cluster, Options};

use crate::backup::assert_refused;

const STEPS: &str = "select string_agg(step, '' order by step) from steps";

fn commit(cluster: &Cluster, step: &str) -> Result<String> {
    let mut client = cluster.connect_when_ready()?;
    client.execute("insert into steps values ($1)", &[&step])?;
    value(&mut client, "select clock_timestamp()::text")
}

fn timeline(cluster: &Cluster) -> Result<String> {
    let query = "select left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    value(&mut cluster.connect_when_ready()?, query)
}

/// Rewinds; the writer endpoint then has these steps at once, on a new timeline.
fn rewind(cluster: &Cluster, how: &[&str], steps: &str, kept: &str) -> Result<()> {
    let (before, mut session) = (timeline(cluster)?, cluster.connect()?);
    let rewound = cluster.sixfold(&[&["volume", "rewind", "main", "--json"], how].concat())?;
    assert_eq!(serde_json::from_str::<Value>(&rewound)?["rewound"]["previous"]["name"], kept);
    assert!(session.batch_execute("insert into steps values ('lost')").is_err());
    assert_eq!(value::<String>(&mut cluster.connect_when_ready()?, STEPS)?, steps);
    assert!(timeline(cluster)? > before, "timeline {before} is used again");
    Ok(())
}

fn wait_for_replica(cluster: &Cluster, steps: &str) -> Result<()> {
    let (begun, query) = (Instant::now(), format!("{STEPS} where pg_is_in_recovery()"));
    loop {
        let read = connect_to(cluster.reader_port())
            .and_then(|mut client| value::<Option<String>>(&mut client, &query));
        if read.as_ref().is_ok_and(|read| read.as_deref() == Some(steps)) {
            return Ok(());
        }
        ensure!(begun.elapsed() < PATIENCE, "the replica has {read:?}\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn names(cluster: &Cluster) -> Result<Vec<String>> {
    let list: Value = serde_json::from_str(&cluster.sixfold(&["volume", "list", "--json"])?)?;
    let volumes = list["volumes"].as_array().context("volumes")?.iter();
    Ok(volumes.filter_map(|volume| volume["name"].as_str().map(str::to_owned)).collect())
}

#[test]
fn a_volume_is_rewound_twice_and_back_under_its_instances_and_endpoints() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let mut cluster = Cluster::up(Options::with(&["--backup", &url, "--replicas=1"]))?;
    cluster.connect()?.batch_execute("create table steps(step text)")?;
    cluster.sixfold(&["snapshot", "create", "empty"])?;
    let after_a = commit(&cluster, "a")?;
    let after_b = commit(&cluster, "b")?;
    commit(&cluster, "c")?;

    let attempt =
        |how: &[&str]| cluster.try_sixfold(&[&["volume", "rewind", "main"], how].concat());
    assert_refused(attempt(&[])?, "--to-time");
    assert_refused(attempt(&["--undo"])?, "no rewind, import or upgrade to undo");
    assert_refused(attempt(&["--to-time=2020-01-01 00:00Z"])?, "its restorable times are");
    // What a killed rewind leaves is replaced.
    cluster.sixfold(&["volume", "create", "main.rewinding.restoring"])?;

    rewind(&cluster, &["--to-time", &after_a], "a", "main.before-1")?;
    commit(&cluster, "x")?;
    wait_for_replica(&cluster, "ax")?;
    assert_refused(
        cluster.try_sixfold(&["dev", "serve", "main.before-1", "--port=1"])?,
        "set aside",
    );
    // Only the backup of the first volume has this moment.
    rewind(&cluster, &["--to-time", &after_b, "--lazy"], "ab", "main.before-2")?;
    rewind(&cluster, &["--undo"], "ax", "main.undone-3")?;

    cluster.down()?;
    std::fs::remove_dir_all(cluster.data_dir().join("control"))?;
    cluster.sixfold(&["control", "recover"])?;
    cluster.resume()?;
    assert_eq!(names(&cluster)?, ["main", "main.before-1", "main.undone-3"]);

    // An instance that was down meanwhile starts on the right volume, even if its own is gone.
    cluster.kill("replica-1", "KILL")?;
    cluster.kill("writer", "KILL")?;
    let said = cluster.sixfold(&["volume", "rewind", "main", "--undo"])?;
    assert!(said.starts_with("volume main has its earlier content back;"), "{said}");
    cluster.sixfold(&["volume", "delete", "main.undone-4"])?;
    cluster.start("writer")?;
    cluster.start("replica-1")?;
    commit(&cluster, "d")?;
    wait_for_replica(&cluster, "abcd")
}
