//! Replicas that follow their volume instead of a writer, as those of a secondary region do.

use std::time::Instant;

use anyhow::{Result, ensure};
use postgres::Client;
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, port_of};
use tests::hard::{column, run, value};
use tests::{Cluster, Options};

mod full;

/// Settings that every cluster here needs.
const SETTINGS: [&str; 4] = ["--set", "max_prepared_transactions=5", "--set", "autovacuum=off"];
/// Rows of `t` by the transaction that wrote them.
const TAGS: &str = "select tag || ':' || count(*) from t group by tag order by 1";
const LOCKED: &str = "select relation::regclass::text from pg_locks
                      where mode = 'AccessExclusiveLock' and locktype = 'relation' order by 1";

fn following_the_volume(arguments: &[&str]) -> Options {
    Options::with(&[arguments, &SETTINGS, &["--set", "sixfold.wal_source=volume"]].concat())
}

fn session(cluster: &Cluster, name: &str) -> Result<Client> {
    connect_to(port_of(cluster, name)?)
}

/// Leaves a prepared transaction, and in `open` one with more subtransactions than a snapshot record lists. Each holds
/// an exclusive lock. The rows tagged `done` are committed after both began.
fn begin_transactions(writer: &mut Client, open: &mut Client) -> Result<()> {
    run(
        writer,
        "create table t (tag text, n int); create table locked (); create table promised ()",
    )?;
    run(
        open,
        "begin; lock locked;
         do $$ begin for n in 1..200 loop
           begin insert into t values ('long', n); exception when others then null; end;
         end loop; end $$",
    )?;
    run(
        writer,
        "begin; lock promised; insert into t values ('prepared', 1); prepare transaction 'p';
         begin; insert into t values ('aborted', 1); rollback;
         insert into t select 'done', generate_series(1, 3)",
    )
}

/// A replica that started after [`begin_transactions`] knows both transactions.
fn check_transactions_are_open(replica: &mut Client) -> Result<()> {
    let (tags, locked) = (column::<String>(replica, TAGS)?, column::<String>(replica, LOCKED)?);
    ensure!(tags == ["done:3"] && locked == ["locked", "promised"], "{tags:?}, locked {locked:?}");
    Ok(())
}

fn check_tags(writer: &mut Client, replica: &mut Client, expected: &[&str]) -> Result<()> {
    catch_up(writer, replica)?;
    let tags: Vec<String> = column(replica, TAGS)?;
    ensure!(tags == expected, "the replica has {tags:?}, not {expected:?}");
    Ok(())
}

#[test]
fn a_replica_starts_amid_transactions_follows_timelines_and_is_promoted_from_the_volume_alone()
-> Result<()> {
    start_follow_and_promote(&[])
}

fn start_follow_and_promote(arguments: &[&str]) -> Result<()> {
    let arguments = [arguments, &["--replicas", "1", "--group-size", "8MB"]].concat();
    let cluster = Cluster::up(following_the_volume(&arguments))?;
    let (mut writer, mut open) = (cluster.connect()?, cluster.connect()?);
    begin_transactions(&mut writer, &mut open)?;
    let mut first = session(&cluster, "replica-1")?;
    catch_up(&mut writer, &mut first)?; // so the nodes know this durable point
    cluster.sixfold(&["replica", "add"])?;
    let mut second = session(&cluster, "replica-2")?;
    catch_up(&mut writer, &mut second)?;
    check_transactions_are_open(&mut second)?;
    ensure!(value::<i64>(&mut writer, "select count(*) from pg_stat_replication")? == 0);

    // An older snapshot keeps its view, and no hint bit has declared the open transaction aborted.
    let mut old = session(&cluster, "replica-2")?;
    run(&mut old, "begin isolation level repeatable read; select count(*) from t")?;
    run(&mut open, "commit")?;
    check_tags(&mut writer, &mut second, &["done:3", "long:200"])?;
    ensure!(column::<String>(&mut old, TAGS)? == ["done:3"]);
    ensure!(column::<String>(&mut second, LOCKED)? == ["promised"]);
    drop(old);

    // Over several groups, and into the next WAL segment.
    run(
        &mut writer,
        "create table wide as select n, repeat('x', 1000) t from generate_series(1, 1500) n;
         select pg_switch_wal(); update wide set n = -n where n % 100 = 0",
    )?;
    let sum = "select sum(n)::bigint from wide";
    catch_up(&mut writer, &mut second)?;
    ensure!(value::<i64>(&mut second, sum)? == value::<i64>(&mut writer, sum)?);

    // Both replicas keep their sessions: one is promoted, and the other follows onto its timeline.
    let started = Instant::now();
    // Refused while the replicas' heartbeats are late.
    while let Err(refusal) = cluster.sixfold(&["failover"]) {
        ensure!(started.elapsed() < PATIENCE, "no replica is promoted: {refusal:#}");
    }
    let mut writer = cluster.connect_when_ready()?;
    run(&mut writer, "commit prepared 'p'; insert into t values ('next', 1)")?;
    let all = ["done:3", "long:200", "next:1", "prepared:1"];
    let is_replica = "select pg_is_in_recovery()";
    if !value::<bool>(&mut first, is_replica)? {
        std::mem::swap(&mut first, &mut second);
    }
    ensure!(!value::<bool>(&mut second, is_replica)?);
    ensure!(column::<String>(&mut second, TAGS)? == all);
    check_tags(&mut writer, &mut first, &all)?;
    cluster.wait_until("the old writer is a replica", |status| {
        tests::following::instance(status, "writer").is_some_and(|of| of["role"] == "replica")
    })?;
    check_tags(&mut writer, &mut session(&cluster, "writer")?, &all)
}
