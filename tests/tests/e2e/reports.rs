//! Long queries on replicas: the hold that keeps their page versions, its limits, and failovers meanwhile. Also why a
//! replica stays `starting`.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to, signal};
use tests::following::{catch_up, instance, is_ready, port_of};
use tests::hard::{run, value};
use tests::waiting::wait_for_sessions;
use tests::whole::lsn;
use tests::{Cluster, Options};

use crate::backup::assert_refused;

const GIB: u64 = 1 << 30;
const STARTED: &str = "select pg_postmaster_start_time()::text";
const SNAPSHOT: &str = "begin isolation level repeatable read; select count(*) from sales";
const SALES: &str = "select sum(n)::bigint from sales";
const ALL_SALES: i64 = 20_000 * 20_001 / 2;

/// A cluster with the table `sales`, whose replicas wait for queries for ever.
fn up(more: &[&str], environment: &[(&str, &str)]) -> Result<(Cluster, Client)> {
    let own = ["--set=max_standby_streaming_delay=-1", "--set=autovacuum=off"];
    let mut options = Options::with(&[&own, more].concat());
    options
        .environment
        .extend(environment.iter().map(|(name, to)| (name.to_string(), to.to_string())));
    let cluster = Cluster::up(options)?;
    let mut writer = cluster.connect()?;
    run(&mut writer, "create table sales as select generate_series(1, 20000) n")?;
    run(
        &mut writer,
        "create table filler(t text); alter table filler alter t set storage external",
    )?;
    Ok((cluster, writer))
}

/// An agent's instance has an address of its own.
fn connect(cluster: &Cluster, name: &str) -> Result<Client> {
    let status = cluster.wait_until("the instance is ready", |status| is_ready(status, name))?;
    let endpoint = instance(&status, name).and_then(|found| found["endpoint"].as_str());
    let url = format!("postgres://postgres@{}/postgres", endpoint.context("its endpoint")?);
    Ok(Client::connect(&url, postgres::NoTls)?)
}

/// The replica that runs the reports.
fn reporter(status: &Value) -> &'static str {
    if instance(status, "reports").is_some() { "reports" } else { "replica-1" }
}

/// A session on a replica that has caught up.
fn session(cluster: &Cluster, name: &str, writer: &mut Client) -> Result<Client> {
    let mut session = connect(cluster, name)?;
    catch_up(writer, &mut session)?;
    Ok(session)
}

/// A transaction on that replica for whose snapshot replay waits. The writer has removed the even sales.
fn report(cluster: &Cluster, writer: &mut Client) -> Result<Client> {
    let mut report = session(cluster, reporter(&cluster.status()?), writer)?;
    let is_over = |hold: &Value| hold["replay"] == "running" && hold["exceeded"].is_null();
    wait_for_hold(cluster, "no earlier hold is left", is_over)?;
    report.batch_execute(SNAPSHOT)?;
    run(writer, "delete from sales where n % 2 = 0; vacuum sales")?;
    wait_for_hold(cluster, "replay waits", |hold| hold["replay"] == "waiting_for_query")?;
    Ok(report)
}

fn hold(status: &Value) -> &Value {
    instance(status, reporter(status)).map_or(&Value::Null, |replica| &replica["hold"])
}

fn wait_for_hold(cluster: &Cluster, what: &str, is_so: impl Fn(&Value) -> bool) -> Result<Value> {
    cluster.wait_until(what, |status| is_so(hold(status)))
}

fn wait_until_behind(cluster: &Cluster, ms: u64) -> Result<Value> {
    wait_for_hold(cluster, "the replica is behind", |hold| hold["behind_ms"].as_u64() > Some(ms))
}

fn wait_for_writer(cluster: &Cluster, name: &str) -> Result<Client> {
    cluster.wait_until("another instance writes", |status| {
        is_ready(status, name) && instance(status, name).is_some_and(|it| it["role"] == "writer")
    })?;
    connect(cluster, name)
}

/// Moves the WAL on by 16 MiB each time, without much for storage to do.
fn switch_segments(writer: &mut Client, count: u32) -> Result<()> {
    (0..count)
        .try_for_each(|_| run(writer, "insert into filler values (''); select pg_switch_wal()"))
}

/// Inserts megabytes that no compression makes much smaller than half.
fn fill(writer: &mut Client, megabytes: u32) -> Result<()> {
    let text =
        "select string_agg(md5(random()::text || i || n), '') from generate_series(1, 32768) i";
    let insert =
        format!("insert into filler select ({text}) from generate_series(1, {megabytes}) n");
    Ok(writer.batch_execute(&insert)?)
}

fn modify(cluster: &Cluster, change: &str) -> Result<std::process::Output> {
    cluster.try_sixfold(&["cluster", "modify-instance", "main", "reports", change])
}

fn set(cluster: &Cluster, change: &str) -> Result<()> {
    let output = modify(cluster, change)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Runs a statement that never ends in a session that may be in the way of replay, while `meanwhile` runs. Returns the
/// hint with which it is cancelled.
fn cancelled(session: &mut Client, meanwhile: impl FnOnce() -> Result<()>) -> Result<String> {
    let sleep = format!("select pg_sleep({})", PATIENCE.as_secs());
    let outcome = std::thread::scope(|scope| {
        let query = scope.spawn(|| session.batch_execute(&sleep));
        meanwhile().map(|()| query.join().expect("it does not panic"))
    })?;
    let error = outcome.err().context("the query was not cancelled")?;
    let error = error.as_db_error().with_context(|| format!("no reason was given: {error}"))?;
    ensure!(*error.code() == SqlState::T_R_SERIALIZATION_FAILURE, "{error}");
    error.hint().map(str::to_owned).with_context(|| format!("no hint: {error}"))
}

/// Ends the writer's segment, and waits until `replica-1` has it although it has no WAL receiver.
fn wait_until_saved(cluster: &Cluster, writer: &mut Client) -> Result<()> {
    let name: String = value(writer, "select pg_walfile_name(pg_switch_wal())")?;
    run(writer, "insert into filler values ('')")?;
    let has_it = |status: &Value| {
        let dir = instance(status, "replica-1").and_then(|replica| replica["data_dir"].as_str());
        dir.is_some_and(|dir| Path::new(dir).join("pg_wal").join(&name).exists())
    };
    cluster.wait_until("the replica has saved the segment", has_it).map(drop)
}

fn findings(cluster: &Cluster) -> Result<Vec<Value>> {
    let report: Value =
        serde_json::from_slice(&cluster.try_sixfold(&["doctor", "--json"])?.stdout)?;
    let all = report["findings"].as_array().context("findings")?.iter();
    Ok(all.filter(|one| one["check"] == "replicas" && one["level"] != "ok").cloned().collect())
}

#[test]
fn a_report_outlasts_a_gigabyte_of_wal_and_a_failover_and_its_replica_catches_up() -> Result<()> {
    let (cluster, mut writer) = up(&["--replicas=2", "--set=max_wal_size=128MB"], &[])?;
    // The replica has none of this table's pages, so the report reads old versions from storage.
    run(&mut writer, "create table cold as select * from sales; checkpoint")?;
    cluster.kill("replica-1", "KILL")?;
    cluster.start("replica-1")?;
    let mut report = report(&cluster, &mut writer)?;
    let started: String = value(&mut report, STARTED)?;
    run(&mut writer, "update cold set n = 0; vacuum cold")?;
    switch_segments(&mut writer, 68)?;

    // The low-water mark follows the durable point within eight seconds.
    let passed = wait_for_hold(&cluster, "it is far behind", |hold| {
        hold["behind_bytes"].as_u64() > Some(GIB)
    })?;
    let status =
        wait_until_behind(&cluster, hold(&passed)["behind_ms"].as_u64().unwrap_or(0) + 9_000)?;
    let replica = instance(&status, "replica-1").context("the replica")?;
    ensure!(lsn(&status["volume"]["low_water_mark"]) <= lsn(&replica["replay_lsn"]), "{status}");
    ensure!(replica["lag_ms"].as_u64() > Some(8_000), "{replica}");
    let cost = hold(&status);
    ensure!(cost["limit_seconds"] == 21_600 && cost["limit_percent"] == 25, "{cost}");
    ensure!(cost["node_bytes"].as_u64() > Some(0) && cost["exceeded"].is_null(), "{cost}");
    let text = cluster.sixfold(&["status"])?;
    ensure!(
        text.contains("GB of log behind: its replay waits for a query; its hold takes"),
        "{text}"
    );

    let avoided = port_of(&cluster, "replica-1")?;
    let reads_elsewhere = || {
        let mut readers: Vec<Client> =
            (0..3).map(|_| connect_to(cluster.reader_port())).collect::<Result<_>>()?;
        readers.iter_mut().try_for_each(|reader| {
            let port: i32 = value(reader, "select current_setting('port')::int")?;
            ensure!(
                port != i32::from(avoided),
                "the reader endpoint chose the replica that is behind"
            );
            Ok(())
        })
    };
    reads_elsewhere()?;
    assert_refused(cluster.try_sixfold(&["failover", "--target=replica-1"])?, "waits for a query");

    session(&cluster, "replica-2", &mut writer)?;
    cluster.kill("writer", "KILL")?;
    let mut writer = wait_for_writer(&cluster, "replica-2")?;
    for _ in 0..2 {
        run(&mut writer, "update cold set n = n + 1")?;
        wait_until_saved(&cluster, &mut writer)?;
    }
    reads_elsewhere()?;
    ensure!(value::<i64>(&mut report, SALES)? == ALL_SALES);
    ensure!(value::<i64>(&mut report, "select sum(n)::bigint from cold")? == ALL_SALES);
    report.batch_execute("commit")?;

    catch_up(&mut writer, &mut report)?;
    ensure!(value::<i64>(&mut report, SALES)? == 10_000 * 10_000);
    ensure!(value::<i64>(&mut report, "select sum(n)::bigint from cold")? == 40_000);
    ensure!(value::<String>(&mut report, STARTED)? == started, "the replica was restarted");
    wait_for_hold(&cluster, "the hold is over", |hold| hold["behind_bytes"] == 0).map(drop)
}

#[test]
fn a_hold_that_must_end_costs_only_the_queries_in_the_way_and_tells_them_why() -> Result<()> {
    let (cluster, mut writer) = up(&[], &[])?;
    let waits = "--set=max_standby_streaming_delay=-1";
    cluster.sixfold(&["cluster", "add-instance", "main", "reports", waits])?;
    let mut bystander = session(&cluster, "reports", &mut writer)?;
    assert_refused(modify(&cluster, "--set=sixfold.replica_hold_time=soon")?, "hold_time = soon");
    assert_refused(modify(&cluster, "--set=sixfold.page_cache=ram")?, "use auto, disk or memory");
    assert_refused(modify(&cluster, "--set=sixfold.replica_hold_percent=95")?, "from 0 to 90");
    assert_refused(modify(&cluster, "--unset=work_mem")?, "no parameter work_mem");
    let refusal = bystander.batch_execute("set sixfold.replica_hold_time = '1d'").err();
    ensure!(
        refusal.as_ref().and_then(postgres::Error::code)
            == Some(&SqlState::CANT_CHANGE_RUNTIME_PARAM)
    );

    // A limit that is lowered applies to the query that replay already waits for.
    let mut reader = report(&cluster, &mut writer)?;
    let hint = cancelled(&mut reader, || set(&cluster, "--set=sixfold.replica_hold_time=1s"))?;
    ensure!(hint.contains("sixfold.replica_hold_time (1 s)"), "{hint}");
    reader.batch_execute("rollback")?;
    ensure!(value::<String>(&mut writer, "show sixfold.replica_hold_time")? == "6h");
    let lock = ("select count(*) from filler", "truncate filler");
    let pin = ("declare open cursor for select * from pinned; fetch open", "vacuum pinned");
    run(
        &mut writer,
        "create table pinned as select 1 n; begin; insert into pinned values (2); rollback",
    )?;
    run(&mut writer, "create table flushes_the_rollback()")?;
    for (holds, conflicts) in [lock, pin] {
        catch_up(&mut writer, &mut reader)?;
        reader.batch_execute(&format!("begin; {holds}"))?;
        let hint = cancelled(&mut reader, || run(&mut writer, conflicts))?;
        ensure!(hint.contains("sixfold.replica_hold_time"), "{conflicts}: {hint}");
        reader.batch_execute("rollback")?;
    }
    reader.batch_execute("select pg_wal_replay_pause()")?;
    run(&mut writer, "insert into sales select generate_series(2, 20000, 2)")?;
    catch_up(&mut writer, &mut reader)?;

    // Afterwards replay waits for queries again.
    set(&cluster, "--unset=sixfold.replica_hold_time")?;
    set(&cluster, "--set=sixfold.replica_hold_percent=0")?;
    let mut reader = report(&cluster, &mut writer)?;
    wait_until_behind(&cluster, 1_500)?;
    ensure!(value::<i64>(&mut reader, SALES)? == ALL_SALES);
    let hint = cancelled(&mut reader, || fill(&mut writer, 36))?;
    ensure!(hint.contains("sixfold.replica_hold_percent (0)"), "{hint}");
    run(&mut writer, "insert into sales select generate_series(2, 20000, 2)")?;

    // Writes matter more than a report on the only replica.
    let mut reader = report(&cluster, &mut writer)?;
    let hint = cancelled(&mut reader, || cluster.kill("writer", "KILL"))?;
    ensure!(hint.contains("promoted"), "{hint}");
    wait_for_writer(&cluster, "reports")?;
    run(&mut bystander, "insert into sales values (1)")?;
    ensure!(value::<i64>(&mut bystander, SALES)? == 10_000 * 10_000 + 1);
    Ok(())
}

#[test]
fn a_query_that_is_slow_to_act_on_its_cancellation_is_still_told_why() -> Result<()> {
    let (cluster, mut writer) = up(&[], &[])?;
    cluster.sixfold(&["cluster", "add-instance", "main", "reports"])?;
    let mut bystander = session(&cluster, "reports", &mut writer)?;
    let mut reader = report(&cluster, &mut writer)?;
    let pid = u32::try_from(value::<i32>(&mut reader, "select pg_backend_pid()")?)?;
    let is_signalled = || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"))?;
        Some(u64::from_str_radix(pending.trim(), 16).ok()? & 1 << (libc::SIGUSR1 - 1) != 0)
    };
    let outlast_the_cause = || {
        set(&cluster, "--set=sixfold.replica_hold_time=1s")?;
        wait_for_hold(&cluster, "replay has cancelled the query", |hold| {
            !hold["exceeded"].is_null() && is_signalled() == Some(true)
        })?;
        set(&cluster, "--set=sixfold.replica_hold_time=1h")?;
        wait_for_hold(&cluster, "the hold is within its limits", |hold| {
            hold.is_object() && hold["exceeded"].is_null()
        })
    };
    let hint = cancelled(&mut reader, || {
        wait_for_sessions(&mut bystander, 1, "select pg_sleep%", &["PgSleep"])?;
        signal(pid, libc::SIGSTOP);
        let outcome = outlast_the_cause();
        signal(pid, libc::SIGCONT);
        outcome.map(drop)
    })?;
    ensure!(hint.contains("sixfold.replica_hold_time (1 s)"), "{hint}");
    Ok(())
}

#[test]
fn doctor_and_status_say_that_a_starting_replica_waits_for_subtransactions() -> Result<()> {
    let (cluster, mut writer) = up(&["--set=log_min_messages=panic"], &[])?;
    writer.batch_execute("begin")?;
    writer.batch_execute(&"savepoint s; insert into sales values (0);".repeat(70))?;
    cluster.sixfold(&["replica", "add", "--no-wait"])?;
    let is_explained = |status: &Value| {
        let replica =
            instance(status, "replica-1").filter(|replica| replica["state"] == "starting");
        let reason = replica.and_then(|replica| replica["waiting_for"]["reason"].as_str());
        reason.is_some_and(|reason| reason.contains("64 subtransactions"))
    };
    cluster.wait_until("the replica says why it waits", is_explained)?;
    let text = cluster.sixfold(&["status"])?;
    ensure!(text.contains("local-2 is still starting: it waits for a transaction"), "{text}");
    let found = findings(&cluster)?;
    let says =
        |field: &str, part: &str| found[0][field].as_str().is_some_and(|text| text.contains(part));
    ensure!(found.len() == 1 && says("message", "subtransactions"), "{found:?}");
    ensure!(says("remedy", "pg_stat_activity"), "{found:?}");

    run(&mut writer, "commit; checkpoint")?;
    wait_for_hold(&cluster, "the replica is ready", Value::is_object)?;
    ensure!(findings(&cluster)?.is_empty());
    Ok(())
}

mod full {
    use super::*;

    #[test]
    fn the_only_replica_takes_over_from_far_behind_and_loses_no_commit() -> Result<()> {
        let (cluster, mut writer) = up(&["--replicas=1", "--set=max_wal_size=128MB"], &[])?;
        let mut reader = report(&cluster, &mut writer)?;
        switch_segments(&mut writer, 20)?;
        let hint = cancelled(&mut reader, || cluster.kill("writer", "KILL"))?;
        ensure!(hint.contains("promoted"), "{hint}");
        let mut writer = wait_for_writer(&cluster, "replica-1")?;
        ensure!(value::<i64>(&mut writer, "select count(*) from filler")? == 20);
        run(&mut writer, "insert into sales values (1)")?;
        cluster.verify_volume().map(drop)
    }

    #[test]
    fn a_hold_outlasts_the_control_plane_but_not_its_replicas_heartbeats() -> Result<()> {
        let (cluster, mut writer) = up(&["--replicas=1", "--set=max_wal_size=128MB"], &[])?;
        let mut reader = report(&cluster, &mut writer)?;
        switch_segments(&mut writer, 68)?;
        wait_for_hold(&cluster, "it is far behind", |hold| {
            hold["behind_bytes"].as_u64() > Some(GIB)
        })?;
        cluster.kill("control", "KILL")?;
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(10) {
            run(&mut writer, "insert into filler values (''); select pg_sleep(0.2)")?;
        }
        cluster.start("control")?;
        let status = wait_until_behind(&cluster, 24_000)?;
        let at = instance(&status, "replica-1").and_then(|replica| lsn(&replica["replay_lsn"]));
        ensure!(lsn(&status["volume"]["low_water_mark"]) <= at, "{status}");
        ensure!(value::<i64>(&mut reader, SALES)? == ALL_SALES);

        cluster.kill("replica-1", "STOP")?;
        cluster.wait_until("the low-water mark passes the replica", |status| {
            lsn(&status["volume"]["low_water_mark"]) > at
        })?;
        cluster.kill("replica-1", "CONT")?;
        wait_for_hold(&cluster, "it has attached again", |hold| hold["behind_bytes"] == 0)?;
        ensure!(
            value::<i64>(&mut session(&cluster, "replica-1", &mut writer)?, SALES)? == 100_000_000
        );
        Ok(())
    }

    /// With either source of WAL, the stream ends at the writer's restart and only the startup process could renew it.
    #[test]
    fn a_replica_catches_up_through_wal_that_neither_writer_nor_nodes_have_any_more() -> Result<()>
    {
        for source in ["writer", "volume"] {
            let source = format!("--set=sixfold.wal_source={source}");
            let arguments =
                ["--replicas=2", "--set=max_wal_size=32MB", "--set=min_wal_size=32MB", &source];
            let (cluster, mut writer) = up(&arguments, &[("SIXFOLD_LOG_RETAIN", "16MB")])?;
            let mut reader = report(&cluster, &mut writer)?;
            wait_until_behind(&cluster, 5_000)?;
            cluster.kill("writer", "KILL")?;
            let mut writer = wait_for_writer(&cluster, "replica-2")?;
            for _ in 0..20 {
                fill(&mut writer, 6)?;
                wait_until_saved(&cluster, &mut writer)?;
            }
            run(&mut writer, "checkpoint")?;
            ensure!(value::<i64>(&mut reader, SALES)? == ALL_SALES);
            reader.batch_execute("commit")?;
            catch_up(&mut writer, &mut reader)?;
            let digest = "select md5(string_agg(md5(t), '' order by ctid)) from filler";
            ensure!(value::<String>(&mut reader, digest)? == value::<String>(&mut writer, digest)?);
        }
        Ok(())
    }
}
