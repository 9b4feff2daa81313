//! The files of transactions that a crash has cut off are dropped, and no others.

use std::collections::BTreeSet;
use std::thread::JoinHandle;

use anyhow::{Result, ensure};
use postgres::Client;
use tests::cluster::systemd::eventually;
use tests::cluster::{connect_to, signal};
use tests::following::{catch_up, instance, is_ready, port_of};
use tests::hard::{column, directory_for_postgres, lose_host, run, sound, value};
use tests::{Cluster, Options};

const OPTIONS: [&str; 2] = ["--set=max_prepared_transactions=4", "--set=autovacuum=off"];
const ROWS: &str = "select n, repeat('x', 500) pad from generate_series(1, 1000) n";
const TABLES: [&str; 6] = ["clustered", "moved", "emptied", "indexed", "concurrent", "logged"];

/// The main forks' files that no row of `pg_class` names, as far as this database can tell, and the directories of
/// databases that do not exist.
const UNOWNED: &str = "
    with spaces(path) as (
        select 'base' union all select format('pg_tblspc/%s/%s', s, pg_ls_dir('pg_tblspc/' || s)) from pg_ls_dir('pg_tblspc') s),
    directories as (select path || '/' || d path, d from spaces, pg_ls_dir(path, true, false) d where d ~ '^[0-9]+$'),
    own(path) as (
        select 'global' union all
        select path from directories where d = (select oid::text from pg_database where datname = current_database()))
    select path || '/' || f from own, pg_ls_dir(path, true, false) f where f ~ '^[0-9]+$'
    union all select path from directories where d not in (select oid::text from pg_database)
    except select pg_relation_filepath(oid) from pg_class";

fn unowned(client: &mut Client) -> Result<BTreeSet<String>> {
    Ok(column(client, UNOWNED)?.into_iter().collect())
}

/// Waits until only `expected` is unowned. A dropped file stays, empty, until the next checkpoint.
fn await_unowned(client: &mut Client, expected: &BTreeSet<String>) -> Result<()> {
    eventually(|| {
        run(client, "checkpoint")?;
        let found = unowned(client)?;
        ensure!(found == *expected, "unowned: {found:?}, expected {expected:?}");
        Ok(())
    })
}

/// A session that has run `sql` in a transaction, which stays open.
fn begun(cluster: &Cluster, sql: &str) -> Result<Client> {
    let mut client = cluster.connect()?;
    run(&mut client, &format!("begin; {sql}"))?;
    Ok(client)
}

/// Starts a statement, and returns once it waits for a lock.
fn blocked(cluster: &Cluster, sql: &'static str) -> Result<JoinHandle<Result<()>>> {
    let (mut session, mut observer) = (cluster.connect()?, cluster.connect()?);
    let pid: i32 = value(&mut session, "select pg_backend_pid()")?;
    let thread = std::thread::spawn(move || run(&mut session, sql));
    eventually(|| {
        ensure!(value::<bool>(
            &mut observer,
            &format!("select pg_blocking_pids({pid}) <> '{{}}'")
        )?);
        Ok(())
    })?;
    Ok(thread)
}

fn count(client: &mut Client, table: &str) -> Result<i64> {
    value(client, &format!("select count(pad) from {table}"))
}

/// How often an instance has looked for orphans.
fn checks(cluster: &Cluster, name: &str) -> Result<usize> {
    let log = std::fs::read_to_string(cluster.data_dir().join(format!("log/{name}.log")))?;
    Ok(log.matches("looked for orphaned relations").count())
}

#[test]
fn a_failover_drops_what_was_cut_off_everywhere_and_keeps_what_is_prepared() -> Result<()> {
    let cluster = Cluster::up(Options::with(&[&OPTIONS[..], &["--replicas=2"]].concat()))?;
    let location = directory_for_postgres()?;
    let mut client = cluster.connect()?;
    run(&mut client, &format!("create tablespace other location '{}'", location.path().display()))?;
    for table in TABLES {
        run(&mut client, &format!("create table {table} as {ROWS}; create index on {table}(n)"))?;
    }
    run(
        &mut client,
        "vacuum full pg_class, pg_database; create unlogged table unlogged(n serial)",
    )?;
    for name in ["commits", "aborts"] {
        let create = format!(
            "create table {name}_old as {ROWS};
             begin; savepoint s; create table {name} as {ROWS}; create index on {name}(n); release s;
             truncate {name}_old; prepare transaction '{name}'"
        );
        run(&mut client, &create)?;
    }
    run(&mut client, "checkpoint")?;
    let prepared = unowned(&mut client)?;
    ensure!(prepared.len() >= 8, "{prepared:?}");
    for name in ["replica-1", "replica-2"] {
        port_of(&cluster, name)?;
    }

    let load = format!(
        "create table loaded as {ROWS};
         savepoint s; create table released tablespace other as {ROWS}; release s;
         savepoint s; create table rolled_back as {ROWS}; rollback to s; release s;
         create unlogged table unlogged_load(n serial primary key, pad text);
         cluster clustered using clustered_n_idx; alter table moved set tablespace other; truncate emptied;
         create index on indexed(pad); alter table logged set unlogged; reindex table pg_shdescription;
         delete from concurrent"
    );
    let _open = begun(&cluster, &load)?;
    let build = blocked(&cluster, "create index concurrently half_built on concurrent(pad)")?;
    run(&mut client, "create table last(); checkpoint")?;
    ensure!(unowned(&mut client)?.len() > prepared.len() + 15);
    cluster.kill("writer", "KILL")?;
    ensure!(build.join().expect("no panic").is_err());

    let writes = |status: &_, name| {
        is_ready(status, name) && instance(status, name).is_some_and(|of| of["role"] == "writer")
    };
    let status = cluster.wait_until("a replica writes", |now| {
        writes(now, "replica-1") || writes(now, "replica-2")
    })?;
    let follower = if writes(&status, "replica-1") { "replica-2" } else { "replica-1" };
    let mut client = cluster.connect_when_ready()?;
    await_unowned(&mut client, &prepared)?;
    // A new replica lays out what the volume has.
    cluster.start("writer")?;
    for name in [follower, "writer"] {
        eventually(|| {
            let mut replica = connect_to(port_of(&cluster, name)?)?;
            catch_up(&mut client, &mut replica)?;
            let found = unowned(&mut replica)?;
            ensure!(found == prepared, "{name} has {found:?}");
            Ok(())
        })?;
    }

    run(&mut client, "commit prepared 'commits'; rollback prepared 'aborts'")?;
    run(&mut client, "reindex index half_built; insert into unlogged default values")?;
    await_unowned(&mut client, &BTreeSet::new())?;
    for table in TABLES.iter().chain(&["commits", "aborts_old"]) {
        ensure!(count(&mut client, table)? == 1000, "{table}");
    }
    ensure!(count(&mut client, "commits_old")? == 0);
    cluster.verify_volume().map(drop)
}

#[test]
fn crashes_of_a_backend_and_of_the_daemon_leave_nothing_and_lose_nothing() -> Result<()> {
    let cluster = Cluster::up(Options::with(&OPTIONS))?;
    let nothing = BTreeSet::new();

    // Relations that were all committed or dropped need no check.
    let ordinary = format!(
        "create table kept as {ROWS}; create index on kept(n); vacuum full kept; create table gone(n serial);
         drop table gone; begin; create table undone(); rollback;
         create database logged; create database copied strategy file_copy; drop database logged"
    );
    run(&mut cluster.connect()?, &ordinary)?;
    lose_host(&cluster)?;

    // The next daemon has not seen these transactions begin.
    let mut commits = begun(&cluster, &format!("create table committed as {ROWS}"))?;
    let mut crashes = begun(&cluster, &format!("create table crashed as {ROWS}"))?;
    let backend: i32 = value(&mut crashes, "select pg_backend_pid()")?;
    run(&mut cluster.connect()?, "create table durable()")?;
    cluster.kill_daemon("writer")?;
    cluster.start("writer")?;
    run(&mut commits, "commit")?;
    cluster.verify_volume()?;
    ensure!(count(&mut crashes, "crashed")? == 1000);
    ensure!(checks(&cluster, "writer")? == 0, "{}", cluster.logs());

    signal(u32::try_from(backend)?, libc::SIGKILL);
    ensure!(commits.batch_execute("select pg_sleep(60)").is_err(), "the server has not crashed");
    let mut client = cluster.connect_when_ready()?;
    await_unowned(&mut client, &nothing)?;
    cluster.verify_volume()?;

    let mut client = lose_host(&cluster)?;
    ensure!(unowned(&mut client)? == nothing);
    ensure!(count(&mut client, "committed")? == 1000 && count(&mut client, "kept")? == 1000);
    sound(&cluster)?;
    ensure!(checks(&cluster, "writer")? == 1, "{}", cluster.logs());
    Ok(())
}

mod full {
    use tests::Instance;

    use super::*;

    #[test]
    fn databases_that_were_being_created_or_moved_give_their_space_back() -> Result<()> {
        let cluster = Cluster::up(Options::with(&OPTIONS))?;
        let location = directory_for_postgres()?;
        let mut client = cluster.connect()?;
        run(
            &mut client,
            &format!("create tablespace other location '{}'", location.path().display()),
        )?;
        run(&mut client, "create database moving")?;
        run(&mut cluster.connect_to_database("moving")?, &format!("create table kept as {ROWS}"))?;
        let _open = begun(&cluster, "alter database moving connection limit 9")?;
        let moving = blocked(&cluster, "alter database moving set tablespace other")?;
        // Nothing can stall `CREATE DATABASE` just before its commit. This leaves the same: new files, and no row.
        run(&mut client, "create database cut_off")?;
        let mut inside = cluster.connect_to_database("cut_off")?;
        run(&mut inside, "begin; create table new()")?;
        run(&mut client, "delete from pg_database where datname = 'cut_off'")?;
        ensure!(unowned(&mut client)?.iter().any(|path| path.matches('/').count() == 1));

        let mut client = lose_host(&cluster)?;
        ensure!(moving.join().expect("no panic").is_err());
        await_unowned(&mut client, &BTreeSet::new())?;
        // Only the copies of the mapped catalogs stay.
        eventually(|| {
            let mut moving = cluster.connect_to_database("moving")?;
            run(&mut moving, "checkpoint")?;
            let mapped = "select count(*) from pg_class where relfilenode = 0 and not relisshared
                          and pg_relation_filenode(oid) is not null";
            let left = unowned(&mut moving)?;
            ensure!(left.len() as i64 == value::<i64>(&mut moving, mapped)?, "{left:?}");
            ensure!(count(&mut moving, "kept")? == 1000);
            Ok(())
        })?;
        cluster.verify_volume()?;
        ensure!(unowned(&mut lose_host(&cluster)?)?.is_empty());
        sound(&cluster)
    }

    #[test]
    fn a_clone_drops_what_its_source_goes_on_to_commit() -> Result<()> {
        let cluster = Cluster::up(Options::with(&OPTIONS))?;
        let mut open = begun(&cluster, &format!("create table loaded as {ROWS}"))?;
        run(&mut cluster.connect()?, "create table durable()")?;
        cluster.sixfold(&["volume", "clone", "main", "copy"])?;
        let mut copy = Instance::start(&cluster, "copy-1", "copy")?;
        await_unowned(&mut copy.connect_when_ready()?, &BTreeSet::new())?;
        cluster.sixfold(&["verify-volume", "--volume", "copy"])?;
        run(&mut open, "commit")?;
        ensure!(count(&mut lose_host(&cluster)?, "loaded")? == 1000);
        sound(&cluster)
    }
}
