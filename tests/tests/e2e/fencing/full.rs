//! For both engines: a writer's sessions outlast an outage of the control plane, and end when its disk hangs or when
//! it is cut off together with its router. A replica whose disk hangs does not become the writer, and its sessions end, as do those of one that is cut off.

use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tests::checks::old_sessions::{OldSessions, Session};
use tests::cluster::{connect_to, signal};
use tests::faults::instance_disk::{give_own_disk, promote_on_own_disk};
use tests::faults::network::Loss;
use tests::hosts::is;
use tests::{Cluster, Network, Options};

use crate::mysql::harness::{self, eventually, ready};

/// Longer than a router takes to give up on a silent writer.
const OUTAGE: Duration = Duration::from_secs(30);

type Connect<S> = fn(u16) -> Result<S>;

fn connect_to_mariadb(port: u16) -> Result<harness::Session> {
    let mut session = harness::login(port, "root", "")?;
    session.query("CREATE DATABASE IF NOT EXISTS app; USE app")?;
    Ok(session)
}

#[test]
fn postgresqls_sessions_end_with_a_half_alive_writer_and_not_with_the_control_plane() -> Result<()>
{
    check_sessions(&[], connect_to)
}

#[test]
fn mariadbs_sessions_end_with_a_half_alive_writer_and_not_with_the_control_plane() -> Result<()> {
    if !tests::installed::mariadb() {
        return Ok(());
    }
    check_sessions(&["--engine", "mysql"], connect_to_mariadb)
}

#[test]
fn a_postgresql_replica_whose_disk_hangs_does_not_become_the_writer() -> Result<()> {
    check_hung_replica(&[], connect_to)
}

#[test]
fn a_mariadb_replica_whose_disk_hangs_does_not_become_the_writer() -> Result<()> {
    if !tests::installed::mariadb() {
        return Ok(());
    }
    check_hung_replica(&["--engine", "mysql"], connect_to_mariadb)
}

#[test]
fn sessions_end_with_a_half_alive_postgresql_replica() -> Result<()> {
    check_readers(&[], connect_to)
}

#[test]
fn sessions_end_with_a_half_alive_mariadb_replica() -> Result<()> {
    if !tests::installed::mariadb() {
        return Ok(());
    }
    check_readers(&["--engine", "mysql"], connect_to_mariadb_reader)
}

#[test]
fn a_writer_that_is_heard_but_hears_nothing_is_replaced() -> Result<()> {
    let network = Network::new()?;
    let mut options = Options::with(&["--replicas", "1"]);
    options.network = Some(network.clone());
    let cluster = Cluster::up(options)?;
    ready(&cluster, "replica-1", "replica")?;
    cluster.connect()?.batch_execute("create table t as select 1 n")?;
    network.begin_loss(&["writer"], Loss::IncomingBehindProxy);
    let port = ready(&cluster, "replica-1", "writer")?;
    connect_to(port)?.batch_execute("update t set n = 2")?;
    network.end_loss();
    ready(&cluster, "writer", "replica").map(drop)
}

#[test]
fn a_switchover_does_not_wait_for_another_replica_that_is_stuck() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "2"]))?;
    ready(&cluster, "replica-1", "replica")?;
    let mut stuck = connect_to(ready(&cluster, "replica-2", "replica")?)?;
    let receiver = "select pid from pg_stat_wal_receiver where status = 'streaming'";
    let receiver: i32 = eventually(|| Ok(stuck.query_one(receiver, &[])?.get(0)))?;
    signal(receiver.cast_unsigned(), libc::SIGSTOP);
    let switched = cluster.sixfold(&["failover", "--target", "replica-1"]);
    signal(receiver.cast_unsigned(), libc::SIGCONT);
    switched?;
    let log = std::fs::read_to_string(cluster.data_dir().join("log/writer.log"))?;
    ensure!(!log.contains("the shutdown is slow"), "{log}");
    cluster.connect()?.batch_execute("create table t as select 1 n")?;
    eventually(|| {
        Ok(connect_to(ready(&cluster, "replica-2", "replica")?)?.batch_execute("table t")?)
    })
}

#[test]
fn a_switchover_whose_replica_fails_meanwhile_reports_the_writer_that_results() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "2"]))?;
    ready(&cluster, "replica-1", "replica")?;
    ready(&cluster, "replica-2", "replica")?;
    // It keeps the old writer in service for two more seconds.
    let mut open = cluster.connect()?;
    open.batch_execute("create table t (n int); begin; insert into t values (1)")?;
    let switched = std::thread::scope(|scope| {
        let switching = scope.spawn(|| cluster.sixfold(&["failover", "--json"]));
        let log = cluster.data_dir().join("log/control.log");
        let chosen = eventually(|| {
            let log = std::fs::read_to_string(&log)?;
            let is_chosen = |name: &&str| log.contains(&format!("switchover to {name} requested"));
            ["replica-1", "replica-2"].into_iter().find(is_chosen).context("no order yet")
        })?;
        // Before that, the switchover would only be cancelled.
        eventually(|| {
            let log = std::fs::read_to_string(log.with_file_name("writer.log"))?;
            log.contains("stepping down").then_some(()).context("the writer has no order yet")
        })?;
        cluster.kill(chosen, "TERM")?;
        switching.join().ok().context("it panicked")?
    })?;
    let switched: serde_json::Value = serde_json::from_str(&switched)?;
    let writer = switched["failover"]["to"].as_str().context("the new writer")?;
    ensure!(is(&cluster.status()?, writer, "writer"), "{switched}");
    Ok(())
}

fn connect_to_mariadb_reader(port: u16) -> Result<harness::Session> {
    harness::login(port, "root", "")
}

/// Reads in a thread of its own until the session ends.
fn keep_reading(mut session: impl Session) -> JoinHandle<()> {
    std::thread::spawn(move || {
        while session.run("select 1").is_ok() {
            std::thread::sleep(Duration::from_millis(200));
        }
    })
}

fn wait_for_end(readers: &[JoinHandle<()>], when: &str) -> Result<()> {
    let begun = std::time::Instant::now();
    while !readers.iter().all(JoinHandle::is_finished) {
        ensure!(begun.elapsed() < 2 * OUTAGE, "a session goes on {when}");
        std::thread::sleep(Duration::from_millis(100));
    }
    println!("the sessions ended after {:?} {when}", begun.elapsed());
    Ok(())
}

fn check_readers<S: Session>(engine: &[&str], connect: Connect<S>) -> Result<()> {
    let network = Network::new()?;
    let mut options = Options::with(&[engine, &["--replicas", "1"]].concat());
    options.network = Some(network.clone());
    let cluster = Cluster::up(options)?;
    ready(&cluster, "replica-1", "replica")?;
    let Some(disk) = give_own_disk(&cluster, "replica-1")? else { return Ok(()) };
    let direct = || connect(ready(&cluster, "replica-1", "replica")?).map(keep_reading);

    // Time for the router to hear of the replica.
    std::thread::sleep(Duration::from_secs(3));
    let mut readers = vec![keep_reading(connect(cluster.reader_port())?)];
    // MariaDB's sockets stay open until its last thread has returned from the disk.
    if engine.is_empty() {
        readers.push(direct()?);
    }
    let frozen = disk.freeze()?;
    wait_for_end(&readers, "with a hung disk")?;
    drop(frozen);

    // The old server may be shown as ready for a moment.
    std::thread::sleep(Duration::from_secs(5));
    let reader = eventually(direct)?;
    cluster.kill("control", "STOP")?;
    cluster.kill("writer", "STOP")?;
    std::thread::sleep(OUTAGE);
    ensure!(!reader.is_finished(), "a session has ended without a control plane and a writer");
    // As if its host were alone with its own zone.
    network.cut_from("replica-1", &["control", "b1", "b2", "c1", "c2"]);
    cluster.kill("writer", "CONT")?;
    cluster.kill("control", "CONT")?;
    wait_for_end(&[reader], "on a host that is cut off")?;
    network.join("replica-1");
    eventually(direct).map(drop)
}

fn check_hung_replica<S: Session>(engine: &[&str], connect: Connect<S>) -> Result<()> {
    let cluster = Cluster::up(Options::with(&[engine, &["--replicas", "1"]].concat()))?;
    ready(&cluster, "replica-1", "replica")?;
    let Some(disk) = give_own_disk(&cluster, "replica-1")? else { return Ok(()) };
    let switch_over = || cluster.sixfold(&["failover", "--target", "replica-1"]);

    // The command comes before anybody knows.
    let frozen = disk.freeze()?;
    ensure!(switch_over().is_err(), "it has taken over");
    // It says that it hangs, unless its heartbeats wait for the disk, too.
    cluster.wait_until("the replica is not ready", |status| !is(status, "replica-1", "replica"))?;
    ready(&cluster, "writer", "writer")?;
    eventually(|| connect(cluster.writer_port())?.run("create table if not exists t(n int)"))?;
    let refusal = format!("{:#}", switch_over().err().context("it has taken over")?);
    ensure!(refusal.contains("has no replica to promote"), "{refusal}");

    drop(frozen);
    ready(&cluster, "replica-1", "replica")?;
    eventually(switch_over).map(drop)
}

fn check_sessions<S: Session>(engine: &[&str], connect: Connect<S>) -> Result<()> {
    let network = Network::new()?;
    let mut options = Options::with(&[engine, &["--replicas", "1"]].concat());
    options.network = Some(network.clone());
    let cluster = Cluster::up(options)?;
    ready(&cluster, "replica-1", "replica")?;

    let Some(disk) = promote_on_own_disk(&cluster, "replica-1")? else { return Ok(()) };
    ready(&cluster, "writer", "replica")?;
    let mut sessions = old_sessions(&cluster, connect)?;
    let mut direct = connect(ready(&cluster, "replica-1", "writer")?)?;
    let frozen = disk.freeze()?;
    check_ended(&cluster, sessions, "writer", connect).context("with a hung disk")?;
    // MariaDB's sockets stay open until its last thread has returned from the disk.
    if engine.is_empty() {
        let asked = std::thread::spawn(move || direct.run("select 1").is_ok());
        eventually(|| asked.is_finished().then_some(()).context("the server was not killed"))?;
        ensure!(!asked.join().expect("no panic"), "the old writer has answered");
    }
    drop(frozen);
    ready(&cluster, "replica-1", "replica")?;

    let mut session = connect(cluster.writer_port())?;
    cluster.kill("control", "STOP")?;
    std::thread::sleep(OUTAGE);
    session.run("insert into filler values (2)").context("without a control plane")?;
    cluster.kill("control", "CONT")?;
    ready(&cluster, "replica-1", "replica")?;

    sessions = old_sessions(&cluster, connect)?;
    network.cut("router");
    network.cut("writer");
    check_ended(&cluster, sessions, "replica-1", connect).context("with the router cut off")?;
    network.join("router");
    network.join("writer");
    cluster.wait_until("the old writer follows", |status| is(status, "writer", "replica")).map(drop)
}

fn old_sessions<S: Session>(cluster: &Cluster, connect: Connect<S>) -> Result<OldSessions> {
    let port = cluster.writer_port();
    let mut sessions = OldSessions::prepare(&mut eventually(|| connect(port))?)?;
    sessions.open("through the router", || connect(port))?;
    Ok(sessions)
}

fn check_ended<S: Session>(
    cluster: &Cluster,
    sessions: OldSessions,
    successor: &str,
    connect: Connect<S>,
) -> Result<()> {
    let begun = std::time::Instant::now();
    let port = ready(cluster, successor, "writer")?;
    let failover = begun.elapsed();
    let took = sessions.check_ended(&mut connect(port)?).with_context(|| cluster.logs())?;
    println!("failover after {failover:?}; all sessions ended {took:?} later");
    Ok(())
}
