//! The largest records, the other kinds that can be large, and crashes within one.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::error::SqlState;
use tests::Cluster;
use tests::cluster::regions::Regions;
use tests::cluster::{PATIENCE, connect_to, signal};
use tests::following::catch_up;
use tests::hard::{lose_host, run, value};
use tests::metrics::writer_metric;

use super::{
    LEAST_MEBIBYTES, MEBIBYTE, ROW, check_nodes_memory, check_peak_memory, create_row, decoded,
    options, ready, restore, serve, with_least_memory,
};

/// The default of `node --memory`.
const NODE_MEBIBYTES: u64 = 400;
const DAEMON_MEBIBYTES: u64 = 300;

fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    let outcome = work().with_context(|| what.to_owned());
    eprintln!("{what}: {:.1?}", begun.elapsed());
    outcome
}

/// It needs about 20 GB of disk.
#[test]
fn a_row_of_500_mb_reaches_a_replica_a_slot_and_a_backup_in_bounded_memory() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let backup = format!("--backup=file://{}", backups.path().display());
    let cluster = &Cluster::up(options(&["--replicas=1", &backup]))?;
    let mut writer = cluster.connect()?;
    // On a busy machine it would take over from a writer that is merely slow.
    cluster.kill("replica-1", "TERM")?;
    let md5 = timed("insert", || create_row(&mut writer, 500))?;
    timed("update", || run(&mut writer, "update big set n = 2"))?;
    cluster.start("replica-1")?;
    catch_up(&mut writer, &mut ready(cluster, "replica-1", "replica")?)?;
    check_peak_memory(&cluster.status()?, "writer", DAEMON_MEBIBYTES)?;

    cluster.kill("writer", "KILL")?;
    let mut writer = timed("failover", || ready(cluster, "replica-1", "writer"))?;
    assert_eq!(timed("decode", || decoded(&mut writer))?, std::slice::from_ref(&md5));
    check_peak_memory(&cluster.status()?, "replica-1", DAEMON_MEBIBYTES)?;
    let mut restored = timed("restore", || restore(cluster))?;
    assert_eq!(value::<String>(&mut restored, ROW)?, format!("2 {md5}"));
    check_nodes_memory(&cluster.status()?, NODE_MEBIBYTES)
}

#[test]
fn nodes_with_the_least_memory_take_a_bulk_load_catch_up_and_serve_a_restore() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let backup = format!("--backup=file://{}", backups.path().display());
    let cluster = Cluster::up(with_least_memory(options(&[&backup])))?;
    let mut client = cluster.connect()?;
    run(&mut client, "select pg_create_logical_replication_slot('changes', 'test_decoding')")?;
    // It misses more than the writer keeps for it, and then takes new log above a gap.
    let away = cluster.pid("c2")?;
    signal(away, libc::SIGSTOP);
    let rows = format!(
        "with noise as materialized (select {MEBIBYTE}::bytea bytes)
         select n, substr(bytes, n % 4096 * 256, 256) from noise, generate_series(1, 300000) n"
    );
    let created = timed("create", || run(&mut client, &format!("create table t as {rows}")));
    signal(away, libc::SIGCONT);
    created?;
    timed("insert", || run(&mut client, &format!("insert into t {rows}")))?;
    let mut restored = timed("restore", || restore(&cluster))?;
    assert_eq!(value::<i64>(&mut restored, "select count(*) from t")?, 600_000);
    check_nodes_memory(&cluster.status()?, LEAST_MEBIBYTES)
}

/// Begins an update of the row, and stops the writer's daemon once a part of its record is durable.
fn stop_within_an_update(cluster: &Cluster) -> Result<JoinHandle<Result<()>>> {
    let (daemon, mut client) = (cluster.pid("writer")?, cluster.connect()?);
    let sent = || writer_metric(cluster, "sixfold_sent_bytes_total");
    let (before, begun) = (sent()?, Instant::now());
    let update = std::thread::spawn(move || run(&mut client, "update big set n = n + 1"));
    // To six nodes, with the held copy: more than the daemon sends ahead of the durable point.
    while sent()? - before < 6.0 * 2.0 * 12e6 {
        ensure!(begun.elapsed() < PATIENCE, "the record is not sent");
        std::thread::sleep(Duration::from_millis(2));
    }
    signal(daemon, libc::SIGSTOP);
    Ok(update)
}

#[test]
fn a_record_is_finished_by_a_restarted_daemon_and_left_out_on_a_new_host() -> Result<()> {
    let cluster = Cluster::up(options(&[]))?;
    let md5 = create_row(&mut cluster.connect()?, 150)?;
    let update = stop_within_an_update(&cluster)?;
    cluster.kill_daemon("writer")?;
    cluster.start("writer")?;
    update.join().expect("no panic").context("the session outlives its daemon")?;

    let update = stop_within_an_update(&cluster)?;
    let mut writer = lose_host(&cluster)?;
    ensure!(update.join().expect("no panic").is_err(), "the update was acknowledged");
    assert_eq!(value::<String>(&mut writer, ROW)?, format!("2 {md5}"));
    run(&mut writer, "delete from big")?;
    assert_eq!(decoded(&mut lose_host(&cluster)?)?, [md5.clone(), md5]);
    cluster.verify_volume().map(drop)
}

#[test]
fn a_server_that_waits_for_a_large_record_is_not_taken_for_hung() -> Result<()> {
    let cluster = Cluster::up(options(&[]))?;
    let mut client = cluster.connect()?;
    create_row(&mut client, 100)?;
    let daemon = cluster.pid("writer")?;
    let nodes = [cluster.pid("a1")?, cluster.pid("b1")?, cluster.pid("c1")?];
    let update = stop_within_an_update(&cluster)?;
    for node in nodes {
        signal(node, libc::SIGSTOP);
    }
    signal(daemon, libc::SIGCONT);
    // The background worker, which answers health checks, flushes for this statement.
    let setting = std::thread::spawn(move || run(&mut client, "alter system set work_mem = '5MB'"));
    std::thread::sleep(Duration::from_secs(8));
    for node in nodes {
        signal(node, libc::SIGCONT);
    }
    update.join().expect("no panic")?;
    setting.join().expect("no panic")
}

#[test]
fn replicas_and_regions_go_on_after_a_failover_within_a_record() -> Result<()> {
    let regions = Regions::up(&["east", "west"], options(&["--replicas=2"]))?;
    let cluster = &regions.cluster;
    let md5 = create_row(&mut cluster.connect()?, 150)?;
    regions.wait_for_replica(1, "select n from big", "1")?;
    let update = stop_within_an_update(cluster)?;
    cluster.kill("writer", "KILL")?;
    ensure!(update.join().expect("no panic").is_err(), "the update was acknowledged");
    let mut writer = timed("failover", || regions.writer(0))?;
    assert_eq!(value::<String>(&mut writer, ROW)?, format!("1 {md5}"));

    // The other replicas have received the beginning of the lost record.
    run(&mut writer, "create table later as select 7 n")?;
    for region in [0, 1] {
        regions.wait_for_replica(region, "select n from later", "7")?;
    }
    run(&mut writer, "update big set n = 3")?;
    assert_eq!(decoded(&mut writer)?, std::slice::from_ref(&md5));
    regions.wait_for_replica(1, ROW, &format!("3 {md5}"))?;
    cluster.sixfold(&["volume", "clone", "main", "copy"])?;
    assert_eq!(value::<String>(&mut serve(cluster, "copy")?, ROW)?, format!("3 {md5}"));
    let west = regions.try_sixfold(1, &["status", "--json"])?.stdout;
    let west = serde_json::from_slice(&west)?;
    check_peak_memory(&west, "replica-1", DAEMON_MEBIBYTES)?;
    check_nodes_memory(&west, NODE_MEBIBYTES)
}

#[test]
fn a_large_message_and_a_large_prepared_transaction_survive_the_loss_of_the_host() -> Result<()> {
    let cluster = Cluster::up(options(&["--set", "max_locks_per_transaction=20000"]))?;
    let mut client = cluster.connect()?;
    let script = format!(
        "create table t(n int);
         select pg_create_logical_replication_slot('changes', 'test_decoding');
         begin; insert into t values (1); select count(pg_advisory_xact_lock(n)) from generate_series(1, 600000) n;
         prepare transaction 'locks';
         select pg_logical_emit_message(true, 'large', repeat({MEBIBYTE}, 70))"
    );
    run(&mut client, &script)?;
    ensure!(writer_metric(&cluster, "sixfold_replication_slots_unprotected")? == 0.0);
    run(&mut client, "checkpoint")?;
    let state =
        "select (pg_stat_file('pg_twophase/' || name)).size from pg_ls_dir('pg_twophase') name";
    ensure!(value::<i64>(&mut client, state)? > 16 << 20, "the state is not large");
    cluster.verify_volume()?;

    let mut client = lose_host(&cluster)?;
    assert_eq!(
        value::<i64>(&mut client, "select count(*) from pg_locks where locktype = 'advisory'")?,
        600_000
    );
    run(&mut client, "commit prepared 'locks'")?;
    let sizes = "select count(*) from pg_logical_slot_peek_changes('changes', null, null)
                 where length(data) > 70 << 20 or data like 'table public.t:%'";
    assert_eq!(value::<i64>(&mut client, sizes)?, 2);
    cluster.verify_volume().map(drop)
}

/// Rows of an unlogged table are not logged, but their subtransactions are.
fn subtransactions(count: u32) -> String {
    format!(
        "do $$ begin for n in 1..{count} loop
             begin insert into scratch default values; exception when division_by_zero then null; end;
         end loop; insert into t values ({count}); end $$"
    )
}

#[test]
fn a_commit_with_millions_of_subtransactions_is_stored_and_one_with_too_many_is_refused()
-> Result<()> {
    let cluster = Cluster::up(tests::Options::default())?;
    let mut client = cluster.connect()?;
    run(&mut client, "create table t(n int); create unlogged table scratch()")?;
    timed("commit", || run(&mut client, &subtransactions(8_000_000)))?;
    let first: String = value(&mut client, "select min(xmin::text::bigint)::text from scratch")?;
    let refused = timed("refusal", || Ok(client.batch_execute(&subtransactions(14_000_001))))?;
    assert_eq!(refused.expect_err("too many").code(), Some(&SqlState::PROGRAM_LIMIT_EXCEEDED));
    run(&mut client, "insert into t values (1)")?;

    let mut client = timed("reopen", || lose_host(&cluster))?;
    assert_eq!(value::<i64>(&mut client, "select sum(n) from t")?, 8_000_001);
    let committed = format!(
        "select bool_and(pg_xact_status(({first} + n)::text::xid8) = 'committed')
         from generate_series(0, 7999999, 9973) n"
    );
    ensure!(value::<bool>(&mut client, &committed)?);
    check_nodes_memory(&cluster.status()?, NODE_MEBIBYTES)
}

#[test]
fn an_import_follows_a_source_through_a_large_record() -> Result<()> {
    let source = crate::migrate::support::Source::start(&[("wal_level", "logical")])?;
    let cluster = Cluster::up(tests::Options::default())?;
    let import = ["import", "--from", &source.url(), "--replace"];
    let mut client = connect_to(source.port())?;
    let md5 = create_row(&mut client, 70)?;
    run(&mut client, "select pg_drop_replication_slot('changes')")?;
    crate::migrate::support::Running::start(&cluster, &import)?.kill_after("caught up")?;
    run(&mut client, "update big set n = 2")?;
    cluster.sixfold(&[&import[..], &["--cutover"]].concat())?;
    assert_eq!(value::<String>(&mut cluster.connect_when_ready()?, ROW)?, format!("2 {md5}"));
    Ok(())
}
