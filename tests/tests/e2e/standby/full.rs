//! The cases that only `make test-full` runs: two real regions, and newer versions.

use std::time::Duration;

use anyhow::Context as _;
use postgres::error::SqlState;
use tests::waiting::wait_for_sessions;

use super::*;
use crate::functions::wait_for_rows;

/// Longer than the control plane takes to replace a writer that it finds dead or hung.
const LONGER_THAN_A_FAILOVER: Duration = Duration::from_secs(6);
const IS_REPLICA: &str = "select pg_is_in_recovery()::text";

#[test]
fn replicas_follow_the_volume_on_newer_versions() -> Result<()> {
    for version in ["16", "17", "18"] {
        start_follow_and_promote(&["--pg-version", version]).context(version)?;
    }
    Ok(())
}

fn two_regions() -> Result<Cluster> {
    Cluster::up(Options::with(&[&["--regions", "east,west"][..], &SETTINGS].concat()))
}

/// A session at this port, once its server gives these rows.
fn session_with(port: u16, sql: &str, expected: &[&str]) -> Result<Client> {
    let started = Instant::now();
    loop {
        let found = connect_to(port).and_then(|mut to| Ok((column::<String>(&mut to, sql)?, to)));
        match found {
            Ok((rows, client)) if rows == expected => return Ok(client),
            other => {
                let found = other.map(|(rows, _)| rows);
                ensure!(started.elapsed() < PATIENCE, "`{sql}` at {port} gives {found:?}");
            }
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_secondarys_replica_starts_without_the_primary_and_changes_roles_with_its_region() -> Result<()>
{
    let cluster = two_regions()?;
    let (east, west) = (cluster.reader_port(), cluster.reader_port() + 100);
    let (mut writer, mut open) = (cluster.connect()?, cluster.connect()?);
    begin_transactions(&mut writer, &mut open)?;
    let mut replica = session_with(west, TAGS, &["done:3"])?;
    let regions = "select aws_region || ':' || (rpo_lag_in_msec >= 0) from aurora_global_db_status() order by 1";
    wait_for_rows(&mut replica, regions, &["east:false", "west:true"])?;

    cluster.kill("east", "KILL")?;
    cluster.kill("west/replica-1", "KILL")?;
    cluster.start("west/replica-1")?;
    let mut replica = session_with(west, IS_REPLICA, &["true"])?;
    std::thread::sleep(LONGER_THAN_A_FAILOVER);
    ensure!(column::<String>(&mut replica, IS_REPLICA)? == ["true"], "a local failover");
    check_transactions_are_open(&mut replica)?;

    // The primary returns on a new timeline, without the open transaction. The session stays.
    cluster.start("east")?;
    let mut writer = session_with(cluster.writer_port(), IS_REPLICA, &["false"])?;
    run(&mut writer, "commit prepared 'p'; alter system set max_connections = 150")?;
    check_tags(&mut writer, &mut replica, &["done:3", "prepared:1"])?;
    wait_for_rows(&mut replica, LOCKED, &[])?;

    cluster.kill("east/writer", "TERM")?;
    cluster.start("east/writer")?;
    // Until the replica has restarted, the reader endpoint may lead to the primary's writer.
    let restarted = "select current_setting('max_connections') || ':' || pg_is_in_recovery()";
    session_with(west, restarted, &["150:true"])?;
    // One that starts later finds the higher value in the volume.
    ["east/writer", "west/replica-1"].iter().try_for_each(|name| cluster.kill(name, "KILL"))?;
    cluster.start("west/replica-1")?;
    let mut promoted = session_with(west, restarted, &["150:true"])?;
    cluster.start("east/writer")?;
    session_with(cluster.writer_port(), IS_REPLICA, &["false"])?;

    cluster.sixfold(&["global", "switchover", "--to", "west"])?;
    wait_for_rows(&mut promoted, IS_REPLICA, &["false"])?;
    run(&mut promoted, "insert into t values ('west', 1)")?;
    let all = ["done:3", "prepared:1", "west:1"];
    let mut former = session_with(east, IS_REPLICA, &["true"])?;
    wait_for_rows(&mut former, TAGS, &all)?;

    // A region without instances takes over, and the first one that starts there writes.
    cluster.kill("east/writer", "TERM")?;
    std::thread::scope(|scope| {
        let command =
            scope.spawn(|| cluster.try_sixfold(&["global", "switchover", "--to", "east"]));
        let primary = "select aws_region from aurora_global_db_status() where rpo_lag_in_msec = -1";
        session_with(west, primary, &["east"])?;
        cluster.start("east/writer")?;
        command.join().expect("no panic").map(drop)
    })?;
    let mut writer = session_with(cluster.writer_port(), IS_REPLICA, &["false"])?;
    ensure!(column::<String>(&mut writer, TAGS)? == all);
    run(&mut writer, "truncate t")?;
    session_with(west, TAGS, &[]).map(drop)
}

#[test]
fn the_rpo_limit_holds_commits_but_not_queries_and_causes_no_failover() -> Result<()> {
    const INSERT: &str = "insert into t values (1)";
    const COMMIT: &str = "commit prepared 'p'";
    let cluster = two_regions()?;
    cluster.sixfold(&["replica", "add"])?; // which a failover would promote
    let mut watcher = cluster.connect()?;
    run(
        &mut watcher,
        "create table t (n int); begin; insert into t values (2); prepare transaction 'p'",
    )?;
    let known = "select count(*)::text from aurora_global_db_status() where rpo_lag_in_msec >= 0";
    wait_for_rows(&mut watcher, known, &["1"])?;
    cluster.sixfold(&["global", "rpo-limit", "2s"])?;
    let epoch = cluster.writer()?["epoch"].clone();
    let (mut inserter, mut committer) = (cluster.connect()?, cluster.connect()?);

    cluster.kill("west", "STOP")?;
    let inserting = std::thread::spawn(move || {
        for acknowledged in 0_i64.. {
            if let Err(error) = inserter.batch_execute(INSERT) {
                return Some((acknowledged, error.code().cloned()));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        None
    });
    let mut while_held = || {
        wait_for_sessions(&mut watcher, 1, INSERT, &["Extension"])?;
        std::thread::sleep(LONGER_THAN_A_FAILOVER);
        run(&mut watcher, "checkpoint")?;
        wait_for_sessions(&mut watcher, 1, INSERT, &["Extension"])
    };
    let held = while_held();
    let committing = std::thread::spawn(move || committer.batch_execute(COMMIT));
    let held = held.and_then(|()| {
        wait_for_sessions(&mut watcher, 1, COMMIT, &["Extension"])?;
        let cancel =
            format!("select pg_cancel_backend(pid) from pg_stat_activity where query = '{INSERT}'");
        run(&mut watcher, &cancel)?;
        wait_for_sessions(&mut watcher, 0, INSERT, &["Extension"])
    });
    cluster.kill("west", "CONT")?;
    held?;

    let (acknowledged, code) = inserting.join().expect("no panic").context("no end")?;
    ensure!(code == Some(SqlState::QUERY_CANCELED), "{code:?}");
    committing.join().expect("no panic")?;
    let rows: i64 = value(&mut watcher, "select count(*) from t")?;
    ensure!(rows == acknowledged + 1, "{rows} rows of {acknowledged} inserts and a prepared one");
    ensure!(cluster.writer()?["epoch"] == epoch, "the writer was replaced");
    Ok(())
}
