//! Ordinary administration neither disturbs the daemon nor is disturbed by it. Where a statement's result is
//! the subject, a stock server is the control.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::{Client, NoTls};
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, is_ready, port_of};
use tests::tools::pg_bin;
use tests::waiting::wait_for_sessions;
use tests::{Cluster, Options, Stock};

/// Longer than the daemon waits for a server that does not answer.
const LONGER_THAN_A_HANG: &str = "select pg_sleep(6)";

fn connect_as(port: u16, user: &str, database: &str) -> Result<Client> {
    let url = format!("host=127.0.0.1 port={port} user={user} dbname={database}");
    Ok(Client::connect(&url, NoTls)?)
}

fn count(client: &mut Client, from: &str) -> Result<i64> {
    Ok(client.query_one(&format!("select count(*) from {from}"), &[])?.get(0))
}

fn epoch(cluster: &Cluster) -> Result<u64> {
    cluster.status()?["volume"]["epoch"].as_u64().context("the volume's epoch")
}

fn writes(status: &Value, name: &str) -> bool {
    let instance = tests::following::instance(status, name);
    is_ready(status, name) && instance.is_some_and(|instance| instance["role"] == "writer")
}

/// `VACUUM FULL` queues behind a reader of `pg_class`, and every other session queues behind it.
fn vacuum_full_behind_a_reader(port: u16) -> Result<()> {
    let (mut reader, mut vacuum) = (connect_to(port)?, connect_to(port)?);
    let mut observer = connect_as(port, "postgres", "template1")?;
    reader.batch_execute("begin; select count(*) from pg_class")?;
    let statement = "vacuum full pg_class";
    let vacuuming = std::thread::spawn(move || vacuum.batch_execute(statement));
    wait_for_sessions(&mut observer, 1, statement, &["relation"])?;
    reader.batch_execute(LONGER_THAN_A_HANG)?;
    ensure!(!vacuuming.is_finished(), "VACUUM FULL did not wait");
    reader.batch_execute("commit")?;
    Ok(vacuuming.join().expect("no panic")?)
}

/// Rows of a one-row table in database `postgres` after its own `pg_dumpall --clean` has been restored.
fn rows_after_a_clean_restore(port: u16) -> Result<i64> {
    connect_to(port)?.batch_execute("create table one as select 1")?;
    let dump = tempfile::NamedTempFile::new()?;
    for (program, arguments) in [("pg_dumpall", ["--clean", "--if-exists"]), ("psql", ["-X", "-q"])]
    {
        let output = Command::new(pg_bin().join(program))
            .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port.to_string()])
            .args(arguments)
            .arg("-f")
            .arg(dump.path())
            .output()?;
        ensure!(output.status.success(), "{program}: {output:?}");
    }
    count(&mut connect_to(port)?, "one")
}

/// Waits until the writer streams to a replica, which then has everything.
fn streams(writer: &mut Client, replica: &mut Client) -> Result<()> {
    let begun = Instant::now();
    while count(writer, "pg_stat_replication where state = 'streaming'")? == 0 {
        ensure!(begun.elapsed() < PATIENCE, "no replica streams");
        std::thread::sleep(Duration::from_millis(50));
    }
    catch_up(writer, replica)
}

#[test]
fn locks_and_restores_behave_as_on_stock_and_keep_the_epoch() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let dir = tempfile::tempdir()?;
    tests::cluster::open_to_everyone(dir.path())?;
    let stock = Stock::start(&dir.path().join("stock"), &[])?;
    let (before, control) = (epoch(&cluster)?, stock.port);
    let on_stock = std::thread::spawn(move || {
        vacuum_full_behind_a_reader(control)?;
        rows_after_a_clean_restore(control)
    });
    vacuum_full_behind_a_reader(cluster.port())?;
    let rows = rows_after_a_clean_restore(cluster.port())?;
    assert_eq!((rows, on_stock.join().expect("no panic")?), (1, 1));
    let others =
        "pg_stat_activity where backend_type = 'client backend' and application_name <> ''";
    assert_eq!(count(&mut cluster.connect()?, others)?, 0, "the daemon has a session");
    assert_eq!(epoch(&cluster)?, before, "{}", cluster.logs());
    cluster.verify_volume().map(drop)
}

#[test]
fn replicas_and_failover_need_no_role_database_or_default_of_the_users() -> Result<()> {
    let mut cluster = Cluster::up(Options::default())?;
    let mut first = cluster.connect()?;
    first.batch_execute("create role admin superuser login")?;
    first.batch_execute("create database shop")?;
    drop(first);
    let mut admin = connect_as(cluster.port(), "admin", "shop")?;
    for statement in [
        "create table kept as select 1 n",
        "drop database postgres with (force)",
        "alter role postgres nologin nosuperuser noreplication connection limit 0",
        "alter role postgres rename to retired",
        "alter role all set statement_timeout = '1ms'",
        "alter role admin set statement_timeout = 0",
        "alter system set default_transaction_isolation = serializable",
        "alter role admin set default_transaction_isolation = 'read committed'",
        "select pg_reload_conf()",
    ] {
        admin.batch_execute(statement).with_context(|| statement)?;
    }

    cluster.down()?;
    cluster.resume()?;
    let mut admin = connect_as(cluster.writer_port(), "admin", "shop")?;
    cluster.sixfold(&["replica", "add"])?;
    let port = port_of(&cluster, "replica-1")?;
    let mut replica = connect_as(port, "admin", "shop")?;
    admin.batch_execute("insert into kept values (2)")?;
    streams(&mut admin, &mut replica)?;
    assert_eq!(count(&mut replica, "kept")?, 2);
    let locked = "pg_roles where rolname = 'retired' and not (rolcanlogin or rolreplication)";
    assert_eq!(count(&mut admin, locked)?, 1, "the catalog was changed");
    let own_name =
        format!("replication=true user={}", "sixfold_replication".to_owned() + &"_".repeat(44));
    let by_network = Command::new(pg_bin().join("psql"))
        .arg(format!("host=127.0.0.1 port={} {own_name}", cluster.port()))
        .args(["-Xwc", "IDENTIFY_SYSTEM"])
        .output()?;
    let refusal = String::from_utf8_lossy(&by_network.stderr);
    assert!(refusal.contains("does not exist"), "{by_network:?}");

    cluster.kill("writer", "KILL")?;
    cluster.wait_until("the replica writes", |status| writes(status, "replica-1"))?;
    replica.batch_execute("insert into kept values (3)")?;
    replica.batch_execute("alter system reset default_transaction_isolation")?;
    assert_eq!(count(&mut replica, "kept")?, 3);
    cluster.sixfold(&["verify-volume"]).map(drop)
}

#[test]
fn the_daemon_needs_no_free_connection_or_worker_slot() -> Result<()> {
    let settings = ["--set", "max_connections=5", "--set", "max_worker_processes=0"];
    let cluster = Cluster::up(Options::with(&settings))?;
    let (before, begun) = (epoch(&cluster)?, Instant::now());
    let mut sessions = Vec::new();
    while sessions.len() < 5 {
        // The backend of an earlier connection may still be on its way out.
        sessions.extend(connect_to(cluster.port()).ok());
        ensure!(begun.elapsed() < PATIENCE, "only {} of 5 connections", sessions.len());
    }
    sessions[0].batch_execute("alter system set work_mem = '9MB'")?;
    sessions[0].batch_execute("create database copied strategy file_copy")?;
    cluster.sixfold(&["replica", "add"])?;
    let mut replica = connect_to(port_of(&cluster, "replica-1")?)?;
    assert_eq!(replica.query_one("show work_mem", &[])?.get::<_, String>(0), "9MB");
    assert_eq!(epoch(&cluster)?, before);
    Ok(())
}
