//! PostgreSQL's settings and statistics are what they are on a stock server, on every instance and after a failover.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tests::cluster::{PATIENCE, connect_to, signal};
use tests::following::{catch_up, instance, port_of};
use tests::hard::{directory_for_postgres, lose_host, pairs, run, value};
use tests::{Cluster, Options, Stock};

/// Settings in which a writer differs from a stock server, on purpose: `docs/start/differences.md` says why.
const DIFFERENT: &[&str] = &[
    "full_page_writes",
    "hot_standby",
    "max_slot_wal_keep_size",
    "max_wal_senders",
    "max_wal_size",
    "recovery_target_action",
    "recovery_target_timeline",
    "restore_command",
    "ssl",
    "wal_init_zero",
    "wal_receiver_timeout",
];
/// Settings that name a place, or are computed from others.
const INCIDENTAL: &[&str] = &[
    "config_file",
    "data_directory",
    "hba_file",
    "ident_file",
    "port",
    "shared_memory_size",
    "shared_memory_size_in_huge_pages",
    // Read from the session's socket, on which the router has set them.
    "tcp_keepalives_count",
    "tcp_keepalives_idle",
    "tcp_keepalives_interval",
    "unix_socket_directories",
];

fn until(client: &mut Client, condition: &str) -> Result<()> {
    let started = Instant::now();
    while !value::<bool>(client, &format!("select coalesce(({condition}), false)"))? {
        ensure!(started.elapsed() < PATIENCE, "never: {condition}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn all_settings(client: &mut Client) -> Result<BTreeMap<String, String>> {
    Ok(pairs(client, "select name, setting from pg_settings")?.into_iter().collect())
}

/// Promotes an instance and waits until the other follows it; sessions with both.
fn switch(cluster: &Cluster, to: &str, from: &str) -> Result<(Client, Client)> {
    cluster.sixfold(&["failover", "--target", to])?;
    cluster.wait_until("the old writer follows", |status| {
        instance(status, from).is_some_and(|it| it["role"] == "replica" && it["state"] == "ready")
    })?;
    Ok((connect_to(port_of(cluster, to)?)?, connect_to(port_of(cluster, from)?)?))
}

#[test]
fn settings_are_stock_and_reach_every_instance() -> Result<()> {
    let environment = vec![("TZ".to_owned(), "Asia/Tokyo".to_owned())];
    let cluster = Cluster::up(Options { environment, ..Options::with(&["--replicas", "1"]) })?;
    let mut writer = cluster.connect()?;
    let mut replica = connect_to(port_of(&cluster, "replica-1")?)?;

    let scratch = directory_for_postgres()?;
    let zone = [("fsync", "on"), ("timezone", "'Asia/Tokyo'"), ("log_timezone", "'Asia/Tokyo'")];
    let stock = Stock::start(scratch.path(), &zone)?;
    let (theirs, ours) = (all_settings(&mut connect_to(stock.port)?)?, all_settings(&mut writer)?);
    drop(stock);
    let is_expected = |name: &str| DIFFERENT.contains(&name) || INCIDENTAL.contains(&name);
    for (name, value) in theirs.iter().filter(|(name, _)| !is_expected(name)) {
        ensure!(ours.get(name) == Some(value), "{name} is {:?}; on stock {value}", ours.get(name));
    }
    for client in [&mut writer, &mut replica] {
        ensure!(value::<bool>(client, "select to_tsvector('cats') @@ to_tsquery('cat')")?);
    }

    run(&mut writer, "alter system set work_mem = '17MB'; select pg_reload_conf()")?;
    until(&mut replica, "current_setting('work_mem') = '17MB'")?;
    run(&mut writer, "alter system reset work_mem")?;
    until(&mut replica, "current_setting('work_mem') = '4MB'")?;

    let pgdata = PathBuf::from(cluster.writer()?["data_dir"].as_str().context("data_dir")?);
    let instances = pgdata.ancestors().nth(2).context("the instances' directory")?;
    std::fs::write(instances.join("pg_ident.conf"), "staff alice postgres\n")?;
    let mapped = "select bool_and(sys_name = 'alice') from pg_ident_file_mappings";
    signal(cluster.pid("writer")?, libc::SIGHUP);
    until(&mut writer, mapped)?;

    // A rolling restart: the replica first, which must keep the writer's limits for now; then a switchover.
    run(
        &mut writer,
        "alter system set max_connections = 40; alter system set max_locks_per_transaction = 32",
    )?;
    cluster.kill("replica-1", "TERM")?;
    cluster.start("replica-1")?;
    port_of(&cluster, "replica-1")?;
    let limits = "select current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')";
    for mut client in <[Client; 2]>::from(switch(&cluster, "replica-1", "writer")?) {
        let found: String = value(&mut client, limits)?;
        ensure!(found == "40 32", "the limits are {found}");
        ensure!(value::<bool>(&mut client, mapped)?);
        ensure!(value::<bool>(&mut client, "select to_tsvector('cats') @@ to_tsquery('cat')")?);
    }
    Ok(())
}

const BLOAT: &str = "
    create table bloated(n int primary key) with (autovacuum_enabled = off);
    truncate bloated;
    insert into bloated select generate_series(1, 10000);
    create table tidy with (autovacuum_enabled = off) as table bloated;
    delete from tidy where n > 1000;
    delete from bloated where n > 1000";

/// VACUUM leaves the rows that another snapshot sees and skips pages that another process has pinned.
fn vacuum_completely(client: &mut Client, table: &str) -> Result<()> {
    let is_clean =
        format!("select relallvisible = relpages from pg_class where relname = '{table}'");
    let begun = Instant::now();
    loop {
        run(client, &format!("vacuum {table}"))?;
        if value(client, &is_clean)? {
            return Ok(());
        }
        ensure!(begun.elapsed() < PATIENCE, "VACUUM leaves dead rows in {table}");
    }
}

fn dead_rows(client: &mut Client, table: &str) -> Result<i64> {
    value(client, &format!("select pg_stat_get_dead_tuples('{table}'::regclass)"))
}

#[cfg(feature = "suites")]
#[test]
fn a_new_writer_knows_what_to_vacuum_and_has_usable_unlogged_sequences() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--set", "autovacuum_naptime=1"]))?;
    run(&mut cluster.connect()?, "create database unvisited")?;
    run(&mut cluster.connect()?, BLOAT)?;
    vacuum_completely(&mut cluster.connect()?, "tidy")?;
    let knows = |client: &mut Client, after: &str| -> Result<()> {
        until(client, "pg_stat_get_dead_tuples('bloated'::regclass) > 0")?;
        let (bloated, tidy) = (dead_rows(client, "bloated")?, dead_rows(client, "tidy")?);
        ensure!((8400..=9000).contains(&bloated) && tidy < 60, "{after}: {bloated} and {tidy}");
        Ok(())
    };
    knows(&mut lose_host(&cluster)?, "after the host was lost")?;

    cluster.sixfold(&["replica", "add"])?;
    let mut replica = connect_to(port_of(&cluster, "replica-1")?)?;
    let mut writer = cluster.connect()?;
    run(
        &mut writer,
        "create unlogged sequence numbers start 5; select nextval('numbers');
         create unlogged table fleeting(n serial primary key); insert into fleeting default values",
    )?;
    // The lock keeps this writer's autovacuum away, and goes with it.
    let mut unvisited = cluster.connect_to_database("unvisited")?;
    run(&mut unvisited, "create table t as select generate_series(1, 10000) n")?;
    run(&mut unvisited, "begin; lock t in share update exclusive mode")?;
    run(&mut cluster.connect_to_database("unvisited")?, "delete from t")?;
    let file: String = value(&mut unvisited, "select pg_relation_filepath('t')")?;
    catch_up(&mut writer, &mut replica)?;
    cluster.kill("writer", "KILL")?;
    until(&mut replica, "not pg_is_in_recovery()")?;
    knows(&mut replica, "after a failover")?;
    // No client connects to that database: autovacuum finds it by itself, and truncates the table.
    until(&mut replica, &format!("(pg_stat_file('{file}')).size = 0"))?;

    let mut promoted = cluster.connect_when_ready()?;
    ensure!(value::<i64>(&mut promoted, "select nextval('numbers')")? == 5);
    ensure!(value::<i32>(&mut promoted, "insert into fleeting default values returning n")? == 1);
    Ok(())
}
