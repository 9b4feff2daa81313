//! Refusals before and after the stop, consumers and subscriptions through an upgrade, and the other planned stops.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use tests::cluster::systemd::eventually;
use tests::cluster::{connect_to, signal};
use tests::hard::{lose_host, run, value};
use tests::tools::pg_bin;
use tests::{Cluster, Options};

use super::{
    AsyncCommits, UNDO, UNLOGGED, UPGRADE, check_unlogged, consume, lost_slots, major, upgradable,
};
use crate::backup::assert_refused;
use crate::migrate::full::names;
use crate::migrate::support::{Running, Source};

const SLOT: &str = "
    create table orders(id serial primary key);
    select pg_create_logical_replication_slot('orders', 'test_decoding')";

#[test]
fn a_change_after_the_check_resumes_the_old_writer_unless_the_slots_are_dropped() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=wal_level=logical", "--replicas=1"])? else {
        return Ok(());
    };
    let mut session = cluster.connect()?;
    run(&mut session, UNLOGGED)?;
    run(&mut session, SLOT)?;
    let mut upgrade = Running::start(&cluster, &UPGRADE)?;
    upgrade.wait_for("rehearsing with the schema")?;
    run(&mut session, "insert into orders default values")?;
    upgrade.wait_for("was not upgraded: replication slot orders has changes")?;
    upgrade.wait_for("takes writes again")?;
    assert_eq!(names(&cluster)?, ["main"]);
    let mut session = connect_to(cluster.writer_port())?;
    check_unlogged(&mut session)?;
    assert_eq!(consume(&mut session, "orders")?.len(), 1);

    run(&mut session, "select pg_logical_emit_message(false, 'note', 'text'); checkpoint")?;
    assert_refused(cluster.try_sixfold(&UPGRADE)?, "--drop-slots");
    let said = cluster.sixfold(&[&UPGRADE[..], &["--drop-slots"]].concat())?;
    assert!(said.contains("Replication slots dropped: orders"), "{said}");
    let mut session = connect_to(cluster.writer_port())?;
    assert_eq!(value::<i64>(&mut session, "select count(*) from pg_replication_slots")?, 0);
    check_unlogged(&mut session)?;

    // They are unlogged still.
    eventually(|| cluster.sixfold(&["failover"]))?;
    let mut session = connect_to(cluster.writer_port())?;
    assert_eq!(value::<i64>(&mut session, "select count(*) from scratch")?, 0);
    Ok(())
}

#[test]
fn an_undelivered_change_in_a_large_record_refuses_an_upgrade() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=wal_level=logical"])? else { return Ok(()) };
    let mut session = cluster.connect()?;
    run(
        &mut session,
        "create table big(n int, body text);
         alter table big alter body set storage external, replica identity full;
         insert into big values (1, repeat('x', 30 << 20))",
    )?;
    run(&mut session, SLOT)?;
    run(&mut session, "update big set n = 2")?;
    assert_refused(cluster.try_sixfold(&UPGRADE)?, "--drop-slots");
    Ok(())
}

/// `pg_recvlogical`, which reconnects by itself.
struct Receiver(Child);

impl Receiver {
    fn start(cluster: &Cluster, file: &Path) -> Result<Receiver> {
        let mut command = Command::new(pg_bin().join("pg_recvlogical"));
        command.args([
            "-h",
            "127.0.0.1",
            "-U",
            "postgres",
            "-d",
            "postgres",
            "-S",
            "orders",
            "--start",
        ]);
        command
            .args(["-s", "1", "-F", "1", "-p", &cluster.writer_port().to_string(), "-f"])
            .arg(file);
        Ok(Receiver(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

#[test]
fn a_consumer_and_a_subscription_miss_nothing_through_an_upgrade() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=wal_level=logical"])? else { return Ok(()) };
    let publisher = Source::start(&[("wal_level", "logical")])?;
    let mut upstream = connect_to(publisher.port())?;
    run(
        &mut upstream,
        "create table orders(id serial primary key); create publication news for table orders",
    )?;
    let mut session = cluster.connect()?;
    run(&mut session, SLOT)?;
    let subscribe = format!(
        "create subscription \"it's\" connection 'host=127.0.0.1 port={} user=postgres' publication news with (slot_name = news)",
        publisher.port()
    );
    run(&mut session, &subscribe)?;
    eventually(|| {
        let state: String =
            value(&mut session, "select srsubstate::text from pg_subscription_rel")?;
        ensure!(state == "r", "the table is in state {state}");
        Ok(())
    })?;
    let file = publisher.dir.path().join("received");
    let _receiver = Receiver::start(&cluster, &file)?;

    let mut count = 0;
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| cluster.sixfold(&UPGRADE));
        while !upgrade.is_finished() {
            count = value(&mut upstream, "insert into orders default values returning id")?;
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        upgrade.join().expect("no panic")
    })?;
    // A slot that a new writer has rebuilt from the volume has the same log.
    cluster.kill("writer", "KILL")?;
    cluster.start("writer")?;
    let expected: Vec<i32> = (1..=count).collect();
    eventually(|| {
        let text = std::fs::read_to_string(&file)?;
        let ids = text.lines().filter_map(|line| line.split_once("id[integer]:")?.1.parse().ok());
        let mut ids: Vec<i32> = ids.collect();
        ids.sort_unstable();
        ids.dedup();
        ensure!(ids == expected, "received {} of {count} rows", ids.len());
        Ok(())
    })
}

#[test]
fn a_subscription_with_a_name_in_another_encoding_stays_enabled() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=max_logical_replication_workers=0"])? else {
        return Ok(());
    };
    let publisher = Source::start(&[("wal_level", "logical")])?;
    run(&mut connect_to(publisher.port())?, "create publication news")?;
    run(
        &mut cluster.connect()?,
        "create database latin template template0 encoding 'LATIN1' locale 'C'",
    )?;
    let subscribe = format!(
        "create subscription \"café\" connection 'host=127.0.0.1 port={} user=postgres' publication news with (slot_name = news)",
        publisher.port()
    );
    run(&mut cluster.connect_to_database("latin")?, &subscribe)?;
    cluster.sixfold(&UPGRADE)?;
    let is_enabled = "select subenabled from pg_subscription where subname = 'café'";
    assert!(value::<bool>(&mut cluster.connect_to_database("latin")?, is_enabled)?);
    Ok(())
}

#[test]
fn a_consumer_that_confirms_nothing_does_not_prevent_a_clean_stop() -> Result<()> {
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
    let cluster =
        Cluster::up(Options::with(&["--set=wal_level=logical", "--set=wal_sender_timeout=0"]))?;
    let mut session = cluster.connect()?;
    run(&mut session, SLOT)?;
    let receiver = Receiver::start(&cluster, Path::new("/dev/null"))?;
    eventually(|| {
        ensure!(
            value::<bool>(&mut session, "select active from pg_replication_slots")?,
            "not connected"
        );
        Ok(())
    })?;
    signal(receiver.0.id(), libc::SIGSTOP);
    run(&mut session, UNLOGGED)?;
    cluster.sixfold(&["cluster", "reboot", "main", "writer"])?;
    check_unlogged(&mut cluster.connect_when_ready()?)
}

#[test]
fn a_check_rehearses_everything_and_leaves_nothing() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=max_prepared_transactions=1"])? else { return Ok(()) };
    let check = [&UPGRADE[..], &["--check"]].concat();
    let mut session = cluster.connect()?;
    run(&mut session, "begin; prepare transaction 'open'")?;
    assert_refused(cluster.try_sixfold(&check)?, "prepared transactions");
    // `pg_upgrade --check` passes this view, whose column PostgreSQL 17 has removed.
    if major(&mut session)? == 15 {
        run(
            &mut session,
            "rollback prepared 'open'; create view old as select checkpoints_timed from pg_stat_bgwriter",
        )?;
        assert_refused(cluster.try_sixfold(&UPGRADE)?, "checkpoints_timed");
        run(&mut session, "drop view old")?;
    } else {
        run(&mut session, "rollback prepared 'open'")?;
    }
    cluster.sixfold(&check)?;
    assert_eq!(names(&cluster)?, ["main"]);
    assert!(major(&mut session)? < 18, "no session has ended");
    Ok(())
}

#[test]
fn a_parameter_that_the_other_version_refuses_stops_an_upgrade_and_its_undo() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=db_user_namespace=off"])? else { return Ok(()) };
    let mut session = cluster.connect()?;
    if major(&mut session)? != 15 {
        return Ok(());
    }
    assert_refused(cluster.try_sixfold(&UPGRADE)?, "db_user_namespace");
    run(&mut session, "select 1")?;

    cluster.sixfold(&[
        "cluster",
        "create",
        "shop",
        "--engine-version=15",
        "--set=vacuum_defer_cleanup_age=1000",
    ])?;
    let upgrade = ["volume", "upgrade", "shop", "--to=18"];
    assert_refused(cluster.try_sixfold(&upgrade)?, "vacuum_defer_cleanup_age");
    cluster.sixfold(&["cluster", "modify", "shop", "--unset=vacuum_defer_cleanup_age"])?;
    cluster.sixfold(&["cluster", "reboot", "shop", "shop-1"])?;
    cluster.sixfold(&upgrade)?;
    cluster.sixfold(&["cluster", "modify", "shop", "--set=transaction_timeout=1h"])?;
    assert_refused(
        cluster.try_sixfold(&["volume", "rewind", "shop", "--undo"])?,
        "transaction_timeout",
    );
    assert_eq!(names(&cluster)?, ["main", "shop", "shop.before-1"]);
    Ok(())
}

#[test]
fn a_rewind_is_checked_before_anything_is_restored() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let cluster = Cluster::up(Options::with(&["--backup", &url]))?;
    cluster.sixfold(&["snapshot", "create", "first"])?;
    let rewind = ["volume", "rewind", "main", "--snapshot=first"];
    let said = cluster.sixfold(&[&rewind[..], &["--check"]].concat())?;
    assert!(said.contains("can be rewound"), "{said}");
    cluster.sixfold(&["global", "create", "--region=east"])?;
    let refused = cluster.try_sixfold(&rewind)?;
    assert!(!String::from_utf8_lossy(&refused.stderr).contains("stopping"), "{refused:?}");
    assert_refused(refused, "belongs to global database");
    assert_eq!(names(&cluster)?, ["main"]);
    Ok(())
}

#[test]
fn stops_reboots_switchovers_and_rewinds_keep_asynchronous_commits() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let cluster = Cluster::up(Options::with(&["--backup", &url, "--replicas=1"]))?;
    let connect = || eventually(|| connect_to(cluster.writer_port()));
    run(&mut connect()?, UNLOGGED)?;
    cluster.sixfold(&["snapshot", "create", "first"])?;
    let operations: [(&[&str], bool); 4] = [
        (&["cluster reboot main writer"], true),
        (&["cluster stop main", "cluster start main"], true),
        (&["failover"], false),
        (&["volume rewind main --snapshot=first", "volume rewind main --undo"], false),
    ];
    for (commands, keeps_unlogged) in operations {
        let commits = AsyncCommits::start(connect()?)?;
        for command in commands {
            cluster.sixfold(&command.split(' ').collect::<Vec<_>>())?;
        }
        commits.verify(&mut connect()?).map_err(|error| error.context(commands[0]))?;
        if keeps_unlogged {
            check_unlogged(&mut connect()?)?;
        }
    }
    Ok(())
}

#[test]
fn a_rewind_warns_only_if_its_writer_did_not_shut_down() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let cluster = Cluster::up(Options::with(&["--backup", &url]))?;
    run(&mut cluster.connect()?, UNLOGGED)?;
    cluster.sixfold(&["snapshot", "create", "first"])?;
    let clean = cluster.try_sixfold(&["volume", "rewind", "main", "--snapshot=first"])?;
    let said = String::from_utf8_lossy(&clean.stderr);
    assert!(clean.status.success() && !said.contains("asynchronous"), "{clean:?}");

    run(&mut cluster.connect_when_ready()?, "create table later()")?;
    let daemon = cluster.pid("writer")?;
    signal(daemon, libc::SIGSTOP);
    let mut undo = Running::start(&cluster, &["volume", "rewind", "main", "--undo"])?;
    let warned = undo.wait_for("did not shut down cleanly, so volume main.undone-2 may lack");
    signal(daemon, libc::SIGCONT);
    warned.map(drop)
}

#[test]
fn an_undo_keeps_the_slots_only_if_no_writer_has_run_under_the_name() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let cluster = Cluster::up(Options::with(&["--backup", &url, "--set=wal_level=logical"]))?;
    let connect = || eventually(|| connect_to(cluster.writer_port()));
    let mut session = connect()?;
    run(&mut session, SLOT)?;
    // A physical slot is protected from the next segment on.
    run(
        &mut session,
        "select pg_create_physical_replication_slot('standby', true); checkpoint;
         insert into orders values (1); select pg_switch_wal(); create table later();
         select pg_replication_slot_advance('standby', pg_current_wal_lsn()); checkpoint",
    )?;
    cluster.sixfold(&["snapshot", "create", "first"])?;
    let rewind = ["volume", "rewind", "main", "--snapshot=first"];

    cluster.sixfold(&["cluster", "stop", "main"])?;
    cluster.sixfold(&rewind)?;
    let said = cluster.sixfold(&UNDO)?;
    assert!(!said.contains("lost"), "{said}");
    cluster.sixfold(&["cluster", "start", "main"])?;
    let mut session = connect()?;
    assert_eq!(lost_slots(&mut session)?, [""; 0]);
    assert_eq!(consume(&mut session, "orders")?.len(), 1);

    // The volume that was served is gone, and no writer runs, when the name comes back.
    cluster.sixfold(&rewind)?;
    let create = "select pg_create_logical_replication_slot('orders', 'test_decoding')";
    run(&mut connect()?, create)?;
    cluster.sixfold(&["cluster", "stop", "main"])?;
    cluster.sixfold(&rewind)?;
    cluster.sixfold(&["volume", "delete", "main.before-4", "--force"])?;
    let said = cluster.sixfold(&UNDO)?;
    assert!(said.contains("slots are lost: orders, standby;"), "{said}");
    cluster.sixfold(&["cluster", "start", "main"])?;
    connect()?;
    let mut session = lose_host(&cluster)?;
    assert_eq!(lost_slots(&mut session)?, ["orders", "standby"]);
    consume(&mut session, "orders").expect_err("it is lost");

    // A new slot is not affected.
    run(&mut session, "select pg_drop_replication_slot('orders')")?;
    run(&mut session, create)?;
    run(&mut session, "insert into orders values (2)")?;
    assert_eq!(consume(&mut lose_host(&cluster)?, "orders")?.len(), 1);
    Ok(())
}
