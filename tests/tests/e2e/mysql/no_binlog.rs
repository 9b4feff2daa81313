//! A cluster without replicas may turn the binary log off, and on again.

use anyhow::{Context as _, Result, ensure};
use tests::Cluster;
use tests::cluster::{open_to_everyone, signal};

use super::harness::{Instance, Ledger, connect, eventually, refusal, up, value};

fn wait_for_log_bin(cluster: &Cluster, expected: &str) -> Result<()> {
    eventually(|| {
        let found = value(&mut connect(cluster.writer_port())?, "SELECT @@log_bin + 0")?;
        (found == expected).then_some(()).context("another writer")
    })
}

/// Each change follows a kill, so the commits that only the binary log has must be recovered before it goes.
pub(super) fn check(series: &str) -> Result<()> {
    let Some(cluster) = up(&["--engine-version", series], &[])? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    open_to_everyone(dir.path())?;
    let shown = cluster.sixfold(&["settings", "show"])?;
    let line = shown.lines().find(|line| line.split_whitespace().next() == Some("log_bin"));
    ensure!(line.is_some_and(|line| line.contains("default")), "{shown}");
    let mut ledger = Ledger::start(cluster.writer_port(), 4)?;
    let other = Instance::start(&cluster, &dir.path().join("other"), &["--set=log_bin=OFF"])?;
    super::harness::ready(&cluster, "other", "replica")?;
    ledger.progress(20)?;
    cluster.kill("writer", "KILL")?;
    wait_for_log_bin(&cluster, "0")?;
    ledger.progress(20)?;

    let mut root = connect(cluster.writer_port())?;
    for sql in ["SHOW BINARY LOGS", "CALL mysql.rds_set_configuration('binlog retention hours', 1)"]
    {
        ensure!(refusal(&mut root, sql)?.contains("log_bin=OFF"), "{sql}");
    }
    cluster.sixfold(&["dev", "start", "writer", "--no-wait"])?;
    eventually(|| {
        let status = cluster.sixfold(&["status"])?;
        ensure!(
            status.contains("local-1 is still starting: it replays the binary log"),
            "{status}"
        );
        Ok(())
    })?;

    signal(other.0.id(), libc::SIGKILL);
    wait_for_log_bin(&cluster, "1")?;
    ledger.progress(20)?;
    ledger.finish()
}

#[test]
fn the_binary_log_is_turned_off_and_on_without_losing_a_commit() -> Result<()> {
    check("10.11")
}

#[test]
fn a_rewind_finds_commits_that_no_binary_log_has() -> Result<()> {
    for (options, session) in [(&["--set=log_bin=OFF"][..], "DO 0"), (&[], "SET sql_log_bin = 0")] {
        let backups = tempfile::tempdir()?;
        let backup = format!("--backup=file://{}", backups.path().display());
        let Some(cluster) = up(&[options, &[&backup]].concat(), &[])? else { return Ok(()) };
        crate::backup::wait_for_backup(&cluster, &[], |of| of["latest_time"].is_string())?;
        let mut root = connect(cluster.writer_port())?;
        root.query(&format!("CREATE DATABASE a; CREATE TABLE a.t (n INT); {session}"))?;
        let time = value(
            &mut root,
            "INSERT INTO a.t VALUES (1), (2); SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y-%m-%dT%T.%fZ')",
        )?;
        root.query("INSERT INTO a.t VALUES (3); CREATE TABLE a.later (n INT)")?;
        cluster.sixfold(&["volume", "rewind", "main", "--to-time", &time])?;
        let rows = value(&mut connect(cluster.writer_port())?, "SELECT GROUP_CONCAT(n) FROM a.t")?;
        ensure!(rows == "1,2", "{options:?}, {session}: the table has {rows}");
    }
    Ok(())
}
