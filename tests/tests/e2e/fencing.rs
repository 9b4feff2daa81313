//! One writer: a stopped writer that wakes up behind another one is refused and stopped, also when
//! only the nodes can tell it. No log holds that up, and a server without a daemon can be ended.

#[cfg(feature = "suites")]
mod full;

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::cluster::{PATIENCE, connect_to, signal};
use tests::faults::log_pipe::LogPipe;
use tests::hosts::is;
use tests::{Cluster, Instance, Ledger, Options};

#[test]
fn a_writer_that_slept_through_a_takeover_is_refused_and_its_postgres_stopped() -> Result<()> {
    take_over_while_it_sleeps(true)
}

#[cfg(feature = "suites")]
#[test]
fn the_nodes_alone_refuse_a_writer_that_slept_when_the_control_plane_is_dead() -> Result<()> {
    take_over_while_it_sleeps(false)
}

/// Puts a writer under load to sleep, opens another, and wakes it: with the control plane there to
/// tell it, or only the nodes. Its clients go on trying all the while, so that anything it still
/// acknowledges is a promise broken.
fn take_over_while_it_sleeps(control_lives: bool) -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 0, 4);
    ledger.wait_for_progress(100, PATIENCE)?;
    let postgres = cluster.writer()?["pid"].as_u64().context("pid")?;
    let before = cluster.status()?["volume"]["epoch"].as_u64().context("epoch")?;
    cluster.kill("writer", "STOP")?;

    // A second writer in a directory and on a port of its own.
    let second = Instance::start(&cluster, "writer-2", "main");
    let mut second = second.with_context(|| cluster.logs())?;
    let mut client = second.connect()?;
    client.batch_execute(
        "insert into ledger_a values (-1, 1); insert into ledger_b values (-1, 1)",
    )?;
    let taken: i64 = client.query_one("select count(*) from ledger_a", &[])?.get(0);

    if !control_lives {
        cluster.kill("control", "KILL")?;
    }
    cluster.kill("writer", "CONT")?;
    let started = Instant::now();
    while std::path::Path::new(&format!("/proc/{postgres}/stat")).exists() {
        ensure!(started.elapsed() < PATIENCE, "the old PostgreSQL goes on\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(50));
    }
    let promises = ledger.stop();
    promises.verify(&mut client)?;
    let after: i64 = client.query_one("select count(*) from ledger_a", &[])?.get(0);
    ensure!(after == taken, "{} rows of the old writer appeared after the takeover", after - taken);
    if !control_lives {
        cluster.start("control")?;
    }
    let status = cluster.wait_until("the control plane answers", |status| {
        status["volume"]["epoch"].as_u64().is_some()
    })?;
    let epoch = status["volume"]["epoch"].as_u64().context("epoch")?;
    ensure!(epoch > before, "epoch {epoch} is not above {before}");
    drop(client);
    cluster.verify_volume()?;
    second.stop()
}

#[cfg(feature = "suites")]
#[test]
fn a_server_that_was_silent_when_its_daemon_died_answers_with_the_next_one() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let mut session = cluster.connect()?;
    session.batch_execute("create temp table mine as select 42 answer")?;
    let daemon = cluster.pid("writer")?;
    // Nobody is left who could confirm the writer's epoch.
    let witnesses = ["control", "a1", "b1", "c1"];
    witnesses.iter().try_for_each(|name| cluster.kill(name, "STOP"))?;
    let started = Instant::now();
    let unanswered = loop {
        let asked = std::thread::spawn(move || {
            let answer = session.query_one("select answer from mine", &[]);
            (session, answer.map(|row| row.get::<_, i32>(0)))
        });
        std::thread::sleep(Duration::from_millis(500));
        if !asked.is_finished() {
            break asked;
        }
        session = asked.join().expect("no panic").0;
        ensure!(started.elapsed() < PATIENCE, "PostgreSQL goes on answering\n{}", cluster.logs());
    };
    cluster.hold("writer")?;
    signal(daemon, libc::SIGKILL);
    witnesses.iter().try_for_each(|name| cluster.kill(name, "CONT"))?;
    cluster.wait_until("the daemon is seen dead", |_| cluster.pid("writer").is_err())?;
    cluster.start("writer")?;
    let (_session, answer) = unanswered.join().expect("no panic");
    ensure!(answer? == 42);
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_server_whose_daemon_is_gone_refuses_clients_and_ends_when_it_is_told_to_quit() -> Result<()> {
    // No timeout may end a connection in the server's place.
    let cluster = Cluster::up(Options::with(&["--set", "authentication_timeout=600"]))?;
    let (port, daemon) = (cluster.port(), cluster.pid("writer")?);
    let postmaster = u32::try_from(cluster.writer()?["pid"].as_u64().context("pid")?)?;
    let (mut committing, mut slow) = (connect_to(port)?, connect_to(port)?);
    let slow_backend: i32 = slow.query_one("select pg_backend_pid()", &[])?.get(0);
    ["a1", "b1", "c1"].iter().try_for_each(|node| cluster.kill(node, "STOP"))?;
    let stalled = std::thread::spawn(move || committing.batch_execute("create table never ()"));
    cluster.hold("writer")?;
    signal(daemon, libc::SIGKILL);
    // The shutdown waits for this backend, so the next connection arrives in the middle of it.
    signal(slow_backend.cast_unsigned(), libc::SIGSTOP);
    signal(postmaster, libc::SIGQUIT);
    std::thread::sleep(Duration::from_millis(100));
    let refused = std::thread::spawn(move || {
        let url = format!("host=127.0.0.1 port={port} user=postgres");
        postgres::Client::connect(&url, postgres::NoTls).is_err()
    });
    std::thread::sleep(Duration::from_millis(300));
    signal(slow_backend.cast_unsigned(), libc::SIGCONT);
    let begun = Instant::now();
    while !refused.is_finished() || TcpStream::connect(("127.0.0.1", port)).is_ok() {
        ensure!(begun.elapsed() < PATIENCE / 4, "PostgreSQL keeps its port\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(100));
    }
    ensure!(stalled.join().expect("no panic").is_err(), "a commit was acknowledged");
    ensure!(refused.join().expect("no panic"), "a client was let in");
    ["a1", "b1", "c1"].iter().try_for_each(|node| cluster.kill(node, "CONT"))
}

#[cfg(feature = "suites")]
#[test]
fn a_failover_needs_no_log_and_its_lines_are_written_afterwards() -> Result<()> {
    let copy = tempfile::NamedTempFile::new()?;
    let pipe = LogPipe::new(copy.path())?;
    let mut options = Options::with(&["--replicas", "1"]);
    options.environment.push(pipe.variable());
    let cluster = Cluster::up(options)?;
    cluster.wait_until("the replica follows", |status| is(status, "replica-1", "replica"))?;
    let mut old = cluster.connect()?;

    let full = pipe.fill()?;
    cluster.kill("writer", "STOP")?;
    cluster.wait_until("the replica writes", |status| is(status, "replica-1", "writer"))?;
    ensure!(old.batch_execute("select 1").is_err(), "the old writer's session goes on");
    cluster.connect_when_ready()?.batch_execute("create table t ()")?;
    cluster.kill("writer", "CONT")?;
    cluster.wait_until("the old writer follows", |status| is(status, "writer", "replica"))?;
    drop(full);

    // A process's last line is written before it exits.
    cluster.kill("router", "TERM")?;
    let has_all = |_: &_| {
        let log = std::fs::read_to_string(copy.path()).unwrap_or_default();
        ["promoting this replica", "router stopped"].iter().all(|line| log.contains(line))
    };
    cluster.wait_until("the lines are written", has_all).map(drop)
}
