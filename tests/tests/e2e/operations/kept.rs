//! The table "What is kept" of `docs/operate/failover.md`, for each way in which a writer ends. `prewarm` tests the
//! pages that a new writer fetches, and `slots` what a slot sends afterwards.

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::connect_to;
use tests::cluster::systemd::eventually;
use tests::following::{catch_up, instance, is_ready, port_of};
use tests::hard::{run, run_with_vacuums, same, sound, value};
use tests::metrics::metric;
use tests::{Cluster, Options};

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    CleanRestart,
    Switchover,
    Failover,
    /// A crash, after which the writer starts in its own directory.
    Crash,
    /// An orderly stop, after which it starts with an empty one.
    NewHost,
}

/// Run in a schema of its own, whose name is also in `:name`. Only a second VACUUM finds an index's pages free, and
/// the slot and the prepared transaction would hold it back.
const SETUP: &str = "
    alter system set application_name = ':name';
    create table holes(n int, pad text) with (fillfactor = 10);
    insert into holes select n, repeat('x', 700) from generate_series(1, :pages) n;
    create index on holes(n, pad) with (fillfactor = 10);
    delete from holes where n < :pages;
    vacuum holes;
    create table prepared(n int);
    create unlogged table unlogged(n serial);
    insert into unlogged select from generate_series(1, 5);
    create sequence numbers; select nextval('numbers');
    select pg_replication_origin_create(':name');
    select pg_replication_origin_session_setup(':name');
    begin; select pg_replication_origin_xact_setup('1/23', now()); create table applied(); commit;
    select pg_replication_origin_session_reset();

    vacuum holes;
    create table loaded as select generate_series(1, 2000) n;
    create table deleted as table loaded; delete from deleted where n <= 1000;
    create table vacuumed as table loaded;
    vacuum vacuumed;
    create table rewritten as table loaded; vacuum full rewritten;
    create table altered as table loaded; alter table altered alter n type bigint;
    create table analyzed as table loaded;
    vacuum analyze analyzed, applied;
    create table changed_again as table loaded;
    begin; analyze changed_again; commit; insert into changed_again select generate_series(1, 500);
    select count(*) from loaded;
    select pg_create_logical_replication_slot(':name', 'test_decoding');
    begin; insert into prepared values (1); prepare transaction ':name';
    do $$ begin raise log 'a line of :name'; end $$;
    create table unflushed(n int)";

/// `n_mod_since_analyze`, `n_ins_since_vacuum` and `n_dead_tup` after [`SETUP`].
const COUNTS: [(&str, [Option<i64>; 3]); 7] = [
    ("loaded", [Some(2000), Some(2000), Some(0)]),
    ("deleted", [Some(3000), Some(2000), Some(1000)]),
    ("vacuumed", [Some(2000), Some(0), Some(0)]),
    ("rewritten", [Some(2000), None, Some(0)]),
    ("altered", [Some(2000), None, Some(0)]),
    ("analyzed", [Some(0), Some(0), Some(0)]),
    ("changed_again", [Some(500), Some(2500), Some(0)]),
];

fn with_role(status: &Value, role: &str) -> Option<&'static str> {
    let has_it = |name: &&str| {
        is_ready(status, name) && instance(status, name).is_some_and(|of| of["role"] == role)
    };
    ["writer", "replica-1"].into_iter().find(has_it)
}

fn await_role(cluster: &Cluster, role: &str) -> Result<&'static str> {
    let status = cluster.wait_until(role, |status| with_role(status, role).is_some())?;
    with_role(&status, role).context("an instance")
}

fn session(cluster: &Cluster, instance: &str, schema: &str) -> Result<Client> {
    let mut client = eventually(|| connect_to(port_of(cluster, instance)?))?;
    run(&mut client, &format!("set search_path = {schema}, public"))?;
    Ok(client)
}

/// Ends the writer; returns the next one.
fn end_writer(cluster: &mut Cluster, old: &'static str, end: End) -> Result<&'static str> {
    match end {
        End::CleanRestart => cluster.down().and_then(|()| cluster.resume())?,
        End::Switchover => drop(cluster.sixfold(&["failover"])?),
        End::Failover => cluster.kill(old, "KILL")?,
        End::Crash => cluster.kill(old, "KILL").and_then(|()| cluster.start(old))?,
        End::NewHost => {
            cluster.kill(old, "TERM")?;
            cluster.wipe(old).and_then(|()| cluster.start(old))?;
        }
    }
    let moves = matches!(end, End::Switchover | End::Failover);
    let is_next = |name: &&str| (*name != old) == moves;
    let status = cluster.wait_until("the next writer is ready", |status| {
        with_role(status, "writer").filter(is_next).is_some()
    })?;
    with_role(&status, "writer").context("a writer")
}

fn text(client: &mut Client, sql: &str) -> Result<String> {
    value(client, &format!("select ({sql})::text"))
}

fn keeps_what_the_manual_says(cluster: &mut Cluster, end: End) -> Result<()> {
    let name = format!("{end:?}").to_lowercase();
    let is_promotion = matches!(end, End::Switchover | End::Failover);
    let old = await_role(cluster, "writer")?;
    let replica = is_promotion.then(|| await_role(cluster, "replica")).transpose()?;
    // Above 4,069 pages, a free space map has a second leaf.
    let pages = if end == End::Switchover { 4200 } else { 200 };
    let mut client = session(cluster, old, &name)?;
    run(&mut client, &format!("create schema {name}"))?;
    // The server's own counts lag by up to a second otherwise.
    let script = SETUP.replace(":name", &name).replace(":pages", &pages.to_string());
    for line in script.split_inclusive(";\n") {
        run_with_vacuums(&mut client, &format!("{line} ; select pg_stat_force_next_flush()"))?;
    }
    let free_in_index = "select count(*) from pg_freespace('holes_n_pad_idx') where avail > 0";
    let index_pages = text(&mut client, free_in_index)?;
    let seen = metric(cluster, old, "sixfold_free_space_seen")?;
    eventually(|| {
        ensure!(metric(cluster, old, "sixfold_free_space_kept")? >= seen);
        Ok(())
    })?;
    if let Some(replica) = replica {
        let mut reader = session(cluster, replica, &name)?;
        catch_up(&mut client, &mut reader)?;
        run(&mut reader, "select count(*) from rewritten")?;
    }
    run(&mut client, "set synchronous_commit = off; insert into unflushed values (1)")?;
    drop(client);

    let new = end_writer(cluster, old, end)?;
    let client = &mut session(cluster, new, &name)?;
    let is_clean = end == End::CleanRestart;
    let either = |clean: &'static str, other: &'static str| if is_clean { clean } else { other };
    let mut expect = |sql: &str, expected: &str| {
        same(sql, &[text(client, &sql.replace(":name", &name))?.as_str()], &[expected])
    };
    expect(
        "select seq_scan > 0 from pg_stat_user_tables where relid = 'loaded'::regclass",
        either("true", "false"),
    )?;
    expect("select setting from pg_file_settings where name = 'application_name'", &name)?;
    expect("select count(*) from pg_prepared_xacts where gid = ':name'", "1")?;
    expect("select pg_replication_origin_progress(':name', false)", "1/23")?;
    expect(
        "select restart_lsn is not null from pg_replication_slots where slot_name = ':name'",
        "true",
    )?;
    expect("select count(*) from unlogged", either("5", "0"))?;
    expect("select nextval('unlogged_n_seq')", either("6", "1"))?;
    expect(
        either("select nextval('numbers') = 2", "select nextval('numbers') <@ int8range(2, 35)"),
        "true",
    )?;
    if !matches!(end, End::Failover | End::Crash) {
        expect("select count(*) from unflushed", "1")?;
    }
    let logs = "select count(*) from pg_ls_logdir() where pg_read_file('log/' || name) ~ 'a line [o]f :name'";
    expect(logs, if matches!(end, End::CleanRestart | End::Crash) { "1" } else { "0" })?;
    ensure!(index_pages != "0", "VACUUM has freed no page of the index");
    expect(free_in_index, &index_pages)?;
    check_counts(client)?;

    // Cached pages.
    if is_clean || is_promotion {
        let path = text(
            client,
            "select current_setting('data_directory') || '/' || pg_relation_filepath('rewritten')",
        )?;
        let is_cached = std::fs::read(&path)?.iter().any(|byte| *byte != 0);
        let buffers = "select count(*) > 0 from pg_buffercache where relfilenode = pg_relation_filenode('rewritten')";
        ensure!(is_cached || value::<bool>(client, buffers)?, "the table is not cached");
    }

    if end == End::Switchover {
        let log = cluster.data_dir().join(format!("log/{new}.log"));
        eventually(|| {
            ensure!(std::fs::read_to_string(&log)?.contains("free space maps updated"));
            Ok(())
        })?;
    }
    let refill =
        format!("insert into holes select n, repeat('x', 700) from generate_series(2, {pages}) n");
    run(client, &refill)?;
    let blocks: i64 = value(client, "select pg_relation_size('holes') / 8192")?;
    ensure!(blocks == pages, "the table has grown from {pages} to {blocks} pages");
    run(client, &format!("commit prepared '{name}'; select pg_drop_replication_slot('{name}')"))?;
    ensure!(value::<i64>(client, "select count(*) from prepared")? == 1);
    run(client, "drop table holes")
}

fn check_counts(client: &mut Client) -> Result<()> {
    for (table, expected) in COUNTS {
        let sql = format!(
            "select array[n_mod_since_analyze, n_ins_since_vacuum, n_dead_tup] from pg_stat_user_tables
             where relid = '{table}'::regclass"
        );
        // Another session may be entering them.
        eventually(|| {
            let found: Vec<i64> = value(client, &sql)?;
            let is_near = |(found, expected): (&i64, Option<i64>)| {
                expected.is_none_or(|expected| (found - expected).abs() <= 50 + expected / 16)
            };
            ensure!(
                found.iter().zip(expected).all(is_near),
                "{table}: {found:?}, not {expected:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

fn cluster() -> Result<Cluster> {
    let settings = [
        "autovacuum=off",
        "wal_level=logical",
        "max_prepared_transactions=2",
        "logging_collector=on",
        "hot_standby_feedback=off",
    ];
    let mut options = Options::with(&["--replicas=1"]);
    options.arguments.extend(settings.map(|setting| format!("--set={setting}")));
    let cluster = Cluster::up(options)?;
    run(
        &mut cluster.connect()?,
        "create extension pg_freespacemap; create extension pg_buffercache",
    )?;
    Ok(cluster)
}

#[test]
fn each_end_of_a_writer_keeps_what_the_manual_says() -> Result<()> {
    let mut cluster = cluster()?;
    // After the failover, there is no replica.
    for end in [End::CleanRestart, End::Switchover, End::Failover, End::Crash, End::NewHost] {
        keeps_what_the_manual_says(&mut cluster, end).with_context(|| format!("{end:?}"))?;
    }
    sound(&cluster)
}

mod full {
    use super::*;

    #[test]
    fn an_automatic_analyze_is_not_repeated_after_a_crash() -> Result<()> {
        let cluster = Cluster::up(Options::with(&["--set=autovacuum_naptime=1"]))?;
        let mut client = cluster.connect()?;
        let statistics = "from pg_stat_user_tables where relname = 't'";
        run(&mut client, "create table t as select generate_series(1, 900) n")?;
        eventually(|| {
            ensure!(value::<bool>(
                &mut client,
                &format!("select autoanalyze_count > 0 {statistics}")
            )?);
            Ok(())
        })?;
        // Its lock waits for the worker's commit.
        run(&mut client, "alter table t set (autovacuum_enabled = off)")?;
        let mut client = tests::hard::lose_host(&cluster)?;
        let counts =
            format!("select array[n_mod_since_analyze, n_ins_since_vacuum / 500] {statistics}");
        eventually(|| same("counts", &value::<Vec<i64>>(&mut client, &counts)?, &[0, 1]))
    }
}
