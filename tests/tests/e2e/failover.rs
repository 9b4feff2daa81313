//! Another instance writes: by itself when the writer dies, hangs or is cut off, and on order. Nothing acknowledged
//! is lost, readers elsewhere read on, and the old writer comes back as a replica.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use serde_json::Value;
use tests::cluster::{PATIENCE, Question, connect_to, signal};
use tests::following::catch_up;
use tests::hard::value;
use tests::tools::amcheck;
use tests::{Cluster, Ledger, Network, Options};

fn instance(status: &Value, name: &str) -> Option<Value> {
    status["instances"].as_array()?.iter().find(|i| i["name"] == name).cloned()
}

fn is(status: &Value, name: &str, role: &str) -> bool {
    instance(status, name).is_some_and(|i| i["role"] == role && i["state"] == "ready")
}

/// Who writes, and takes writes.
fn writer(status: &Value) -> Option<String> {
    let instances = status["instances"].as_array()?;
    let writer = instances.iter().find(|i| i["role"] == "writer" && i["state"] == "ready")?;
    Some(writer["name"].as_str()?.to_owned())
}

fn epoch(cluster: &Cluster) -> Result<u64> {
    cluster.status()?["volume"]["epoch"].as_u64().context("an epoch")
}

/// Waits for so many instances, one of which writes; where each is reached.
fn all_ready(cluster: &Cluster, count: usize) -> Result<BTreeMap<String, u16>> {
    let what = format!("{count} instances are ready");
    let status = cluster.wait_until(&what, |status| {
        let ready = |i: &&Value| i["state"] == "ready";
        let instances = status["instances"].as_array();
        instances.is_some_and(|all| all.iter().filter(ready).count() == count)
            && writer(status).is_some()
    })?;
    let instances = status["instances"].as_array().context("instances")?;
    let port = |i: &Value| {
        let endpoint = i["endpoint"].as_str()?;
        Some((i["name"].as_str()?.to_owned(), endpoint.rsplit(':').next()?.parse().ok()?))
    };
    instances.iter().map(|i| port(i).context("an endpoint")).collect()
}

/// Waits until somebody else than `old` writes; who.
fn successor(cluster: &Cluster, old: &str) -> Result<String> {
    let status = cluster.wait_until("somebody else writes", |status| {
        writer(status).is_some_and(|writer| writer != old)
    })?;
    writer(&status).context("a writer")
}

fn backend(session: &mut Client) -> Result<i32> {
    // Reads pages, too.
    session.query_one("select count(*) from ledger_a", &[])?;
    Ok(session.query_one("select pg_backend_pid()", &[])?.get(0))
}

#[test]
fn a_dead_writer_is_replaced_and_another_exchanged_while_readers_read_on() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "2"]))?;
    Ledger::create(&mut cluster.connect()?)?;
    let ports = all_ready(&cluster, 3)?;
    let everywhere: Vec<u16> = ports.values().copied().collect();
    let ledger = Ledger::follow(&everywhere, 0, 4).paced();
    ledger.wait_for_progress(100, PATIENCE)?;
    let mut readers = BTreeMap::new();
    for name in ["replica-1", "replica-2"] {
        let mut session = connect_to(ports[name])?;
        let pid = backend(&mut session)?;
        readers.insert(name, (session, pid));
    }

    cluster.kill("writer", "KILL")?;
    let next = successor(&cluster, "writer")?;
    ledger.wait_for_progress(100, PATIENCE)?;
    for (name, (session, pid)) in &mut readers {
        ensure!(backend(session)? == *pid, "the session on {name} is another one");
    }
    let reader = if next == "replica-1" { "replica-2" } else { "replica-1" };

    // What cannot be is refused, and changes nothing.
    let before = epoch(&cluster)?;
    for (command, says) in [
        (["failover", "--target", "nobody"], "no instance nobody"),
        (["failover", "--target", next.as_str()], "is the writer"),
        (
            ["replica", "remove", next.as_str()],
            "is the writer of volume main; promote another instance first",
        ),
    ] {
        let refused = cluster.try_sixfold(&command)?;
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(refused.status.code() == Some(1) && said.contains(says), "{command:?}: {said}");
    }
    ensure!(epoch(&cluster)? == before, "a refusal raised the epoch");

    cluster.start("writer")?;
    cluster.wait_until("the old writer is a replica", |status| is(status, "writer", "replica"))?;
    let done: Value =
        serde_json::from_str(&cluster.sixfold(&["failover", "--target", "writer", "--json"])?)?;
    ensure!(done["failover"]["to"] == "writer", "{done}");
    ledger.wait_for_progress(100, PATIENCE)?;
    cluster.wait_until("its predecessor is a replica", |status| is(status, &next, "replica"))?;
    let (session, pid) = readers.get_mut(reader).context("a reader")?;
    ensure!(backend(session)? == *pid, "the session on {reader} has not lived through both");

    let promises = ledger.stop();
    promises.verify(&mut cluster.connect()?)?;
    // The replica has followed to the very end.
    let mut follower = connect_to(ports[reader])?;
    let started = Instant::now();
    while promises.verify(&mut follower).is_err() {
        ensure!(started.elapsed() < PATIENCE, "{reader} does not follow\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(100));
    }
    drop(follower);
    amcheck(&cluster)?;
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn a_reader_in_the_way_of_the_replay_does_not_hold_up_a_failover() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let ports = all_ready(&cluster, 2)?;
    let mut client = cluster.connect()?;
    client.batch_execute("create table old as select generate_series(1, 1000) n")?;
    let mut reader = connect_to(ports["replica-1"])?;
    catch_up(&mut client, &mut reader)?;
    // What it sees is to go, for which PostgreSQL would have its replay wait for half a minute.
    reader.batch_execute("begin isolation level repeatable read; select count(*) from old")?;
    for statement in ["delete from old where n <= 900", "vacuum old", "create table after()"] {
        client.batch_execute(statement)?;
    }
    let mut waits = connect_to(ports["replica-1"])?;
    let stands_still = "select exists (select from pg_stat_activity where wait_event = 'RecoveryConflictSnapshot')";
    let began = Instant::now();
    while !waits.query_one(stands_still, &[])?.get::<_, bool>(0) {
        ensure!(began.elapsed() < PATIENCE, "the reader is not in the way");
        std::thread::sleep(Duration::from_millis(10));
    }
    cluster.kill("writer", "KILL")?;
    successor(&cluster, "writer")?;
    let takes_writes = "select pg_is_in_recovery()";
    ensure!(!waits.query_one(takes_writes, &[])?.get::<_, bool>(0), "another server");
    ensure!(reader.query_one("select 1", &[]).is_err(), "the reader was not in the way");
    Ok(())
}

/// Waits until new transactions are refused that would write.
fn refuses_writes(client: &mut Client) -> Result<()> {
    let refuses = "select current_setting('default_transaction_read_only') = 'on'";
    while !client.query_one(refuses, &[])?.get::<_, bool>(0) {
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_writer_whose_daemon_dies_while_it_makes_way_writes_on_if_the_other_does_not_come() -> Result<()>
{
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let ports = all_ready(&cluster, 2)?;
    let mut client = cluster.connect()?;
    client.batch_execute("create table kept(n int)")?;
    client.batch_execute("begin; insert into kept values (1)")?;
    let before = epoch(&cluster)?;
    std::thread::scope(|scope| -> Result<()> {
        let order = scope.spawn(|| cluster.try_sixfold(&["failover", "--target", "replica-1"]));
        let mut other = connect_to(ports["writer"])?;
        refuses_writes(&mut other)?;
        cluster.kill("replica-1", "STOP")?;
        cluster.kill_daemon("writer")?;
        cluster.start("writer")?;
        cluster.wait_until("it is back", |status| {
            is(status, "writer", "writer") && status["volume"]["epoch"].as_u64() > Some(before)
        })?;
        let mut another = connect_to(ports["writer"])?;
        another.batch_execute("insert into kept values (2)").context("it writes on")?;
        cluster.kill("replica-1", "CONT")?;
        order.join().expect("no panic").map(drop)
    })
}

#[cfg(feature = "suites")]
#[test]
fn a_transaction_under_way_has_time_to_finish_before_another_instance_writes() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let ports = all_ready(&cluster, 2)?;
    let mut client = cluster.connect()?;
    client.batch_execute("create table kept(n int)")?;
    client.batch_execute("begin; insert into kept values (1)")?;
    let mut endless = cluster.connect()?;
    endless.batch_execute("begin; insert into kept values (3)")?;
    std::thread::scope(|scope| -> Result<()> {
        let order = scope.spawn(|| cluster.sixfold(&["failover", "--target", "replica-1"]));
        let mut other = cluster.connect()?;
        refuses_writes(&mut other)?;
        let refusal = other.batch_execute("insert into kept values (4)").expect_err("too late");
        ensure!(refusal.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION), "{refusal}");
        client.batch_execute("insert into kept values (2); commit").context("it was under way")?;
        order.join().expect("no panic")?;
        let is_replica = "select pg_is_in_recovery()";
        let is_replica: bool = connect_to(ports["replica-1"])?.query_one(is_replica, &[])?.get(0);
        ensure!(!is_replica, "the order was said to be carried out before it was");
        Ok(())
    })?;
    let told = endless.batch_execute("commit").expect_err("it had its time");
    ensure!(told.code() == Some(&SqlState::ADMIN_SHUTDOWN) || told.is_closed(), "{told}");
    let mut next = connect_to(all_ready(&cluster, 2)?["replica-1"])?;
    let kept: i64 = next.query_one("select count(*) from kept", &[])?.get(0);
    ensure!(kept == 2, "{kept} of two rows are there");
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_writer_that_hangs_or_is_cut_off_is_replaced_and_says_nothing_more() -> Result<()> {
    let network = Network::new()?;
    let options = Options { network: Some(network.clone()), ..Options::with(&["--replicas", "2"]) };
    let cluster = Cluster::up(options)?;
    Ledger::create(&mut cluster.connect()?)?;
    let mut old = "writer".to_owned();
    for (round, hangs) in [(0, true), (1, false)] {
        let ports = all_ready(&cluster, 3)?;
        let ledger = Ledger::follow(&[ports[&old]], round * 10, 4).paced();
        ledger.wait_for_progress(100, PATIENCE)?;
        let status = cluster.status()?;
        let postgres = instance(&status, &old).and_then(|i| i["pid"].as_u64()).context("a pid")?;
        let session = connect_to(ports[&old])?;
        match hangs {
            true => cluster.kill(&old, "STOP")?,
            false => network.cut(&old),
        }
        let next = successor(&cluster, &old)?;
        let mut client = connect_to(ports[&next])?;
        client.batch_execute(
            "insert into ledger_a values (-1, 1); delete from ledger_a where client = -1",
        )?;
        let taken: i64 = client.query_one("select count(*) from ledger_a", &[])?.get(0);
        let question = Question::ask(session);
        match hangs {
            true => cluster.kill(&old, "CONT")?,
            false => network.join(&old),
        }
        cluster.wait_until("the old writer is a replica", |status| is(status, &old, "replica"))?;
        ensure!(!std::path::Path::new(&format!("/proc/{postgres}")).exists(), "its server lives");
        question.was_never_answered()?;
        let promises = ledger.stop();
        promises.verify(&mut client)?;
        let after: i64 = client.query_one("select count(*) from ledger_a", &[])?.get(0);
        ensure!(after == taken, "{} late rows of the old writer", after - taken);
        old = next;
    }
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn a_writer_whose_daemon_alone_is_dead_answers_nobody_once_another_writes() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let ports = all_ready(&cluster, 2)?;
    let session = connect_to(ports["writer"])?;
    cluster.kill_daemon("writer")?;
    let next = successor(&cluster, "writer")?;
    connect_to(ports[&next])?.batch_execute("create table news ()")?;
    let question = Question::ask(session);
    std::thread::sleep(Duration::from_secs(1)); // time for an answer
    cluster.start("writer")?;
    cluster.wait_until("the old writer is a replica", |status| is(status, "writer", "replica"))?;
    question.was_never_answered()
}

#[cfg(feature = "suites")]
#[test]
fn fifteen_replicas_follow_a_failover_and_there_is_no_sixteenth() -> Result<()> {
    let small = ["--cache-size", "16MB", "--set", "shared_buffers=16MB"];
    let cluster = Cluster::up(Options::with(&[&["--replicas", "15"][..], &small].concat()))?;
    Ledger::create(&mut cluster.connect()?)?;
    for count in 1..=15 {
        let name = format!("replica-{count}"); // each has its time
        cluster.wait_until(&name, |status| is(status, &name, "replica"))?;
    }
    let mut ports = all_ready(&cluster, 16)?;
    let refused = cluster.try_sixfold(&["replica", "add"])?;
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(!refused.status.success() && said.contains("maximum of 15 replicas"), "{said}");

    let everywhere: Vec<u16> = ports.values().copied().collect();
    let ledger = Ledger::follow(&everywhere, 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;
    ports.remove("writer");
    let mut readers = Vec::new();
    for (name, port) in ports {
        let mut session = connect_to(port)?;
        let pid = backend(&mut session)?;
        readers.push((name, session, pid));
    }
    cluster.kill("writer", "KILL")?;
    successor(&cluster, "writer")?;
    ledger.wait_for_progress(50, PATIENCE)?;
    let promises = ledger.stop();
    for (name, session, pid) in &mut readers {
        let started = Instant::now();
        while let Err(error) = promises.verify(session) {
            ensure!(started.elapsed() < PATIENCE, "{name}: {error:#}\n{}", cluster.logs());
            std::thread::sleep(Duration::from_millis(100));
        }
        ensure!(backend(session)? == *pid, "the session on {name} is another one");
    }
    Ok(())
}

/// Sends a signal to an instance's server: to the postmaster and all its children.
fn strike_server(instance: &Value, stroke: i32) -> Result<()> {
    let postmaster = u32::try_from(instance["pid"].as_u64().context("a pid")?)?;
    let children =
        std::fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children"))?;
    signal(postmaster, stroke);
    for child in children.split_whitespace() {
        signal(child.parse()?, stroke);
    }
    Ok(())
}

/// After a switchover, the old writer needs the new one to start as a replica.
#[cfg(feature = "suites")]
#[test]
fn a_replica_that_is_still_starting_takes_over_before_the_endpoint_gives_up() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    cluster.connect()?.batch_execute("create table kept(n int)")?;
    for round in 1..=5 {
        all_ready(&cluster, 2)?;
        cluster.sixfold(&["failover", "--target", "replica-1"])?;
        cluster.kill("replica-1", "KILL")?;
        // One attempt, which the endpoint holds for a limited time.
        let mut client = cluster.connect_to_database("postgres")?;
        client.batch_execute("insert into kept values (1)")?;
        let kept: i64 = client.query_one("select count(*) from kept", &[])?.get(0);
        ensure!(kept == round, "{kept} of {round} rows");
        cluster.start("replica-1")?;
    }
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_replica_whose_postgres_hangs_takes_over_all_the_same_when_there_is_no_other() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    all_ready(&cluster, 2)?;
    cluster.connect()?.batch_execute("create table kept(n int); insert into kept values (1)")?;
    let replica = instance(&cluster.status()?, "replica-1").context("it is listed")?;
    strike_server(&replica, libc::SIGSTOP)?;
    cluster.kill("writer", "KILL")?;
    let next = successor(&cluster, "writer")?;
    let mut client = connect_to(all_ready(&cluster, 1)?[&next])?;
    let kept: i64 = client.query_one("select count(*) from kept", &[])?.get(0);
    ensure!(kept == 1, "{kept} of one row");
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_replica_whose_postgres_hangs_while_it_takes_over_is_given_up_and_the_volume_opened_anew()
-> Result<()> {
    // Its cache is evicted all the time, which asks the server how far it is.
    let evicting = vec![("SIXFOLD_EVICT_EVERYTHING".to_owned(), "true".to_owned())];
    let options = Options { environment: evicting, ..Options::with(&["--replicas", "1"]) };
    let cluster = Cluster::up(options)?;
    all_ready(&cluster, 2)?;
    let replica = instance(&cluster.status()?, "replica-1").context("it is listed")?;
    cluster.kill("writer", "KILL")?;
    let until = Instant::now() + PATIENCE;
    while !cluster.logs().contains("promoting this replica") {
        ensure!(Instant::now() < until, "nobody was told to take over");
    }
    strike_server(&replica, libc::SIGSTOP)?;
    successor(&cluster, "writer").map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn without_a_replica_a_dead_or_hung_postgres_is_opened_again_where_it_was() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 0, 4).paced();
    for stroke in [libc::SIGKILL, libc::SIGSTOP] {
        ledger.wait_for_progress(100, PATIENCE)?;
        let (before, writer) = (epoch(&cluster)?, cluster.writer()?);
        strike_server(&writer, stroke)?;
        cluster.wait_until("it is open again", |status| {
            is(status, "writer", "writer") && status["volume"]["epoch"].as_u64() > Some(before)
        })?;
        ensure!(cluster.writer()?["daemon_pid"] == writer["daemon_pid"], "another daemon");
    }
    ledger.wait_for_progress(100, PATIENCE)?;
    ledger.stop().verify(&mut cluster.connect()?)?;

    // A daemon that `dev kill` has killed as well stays down.
    cluster.kill("writer", "KILL")?;
    cluster
        .wait_until("the control plane knows", |status| status["volume"]["state"] == "no writer")?;
    let left = instance(&cluster.status()?, "writer").context("it is listed")?;
    ensure!(left["state"] == "down", "something has started the writer");
    cluster.start("writer")?;
    cluster.connect_when_ready()?;
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn a_writer_and_its_successor_that_reach_control_but_only_three_nodes_make_way() -> Result<()> {
    let network = Network::new()?;
    let options = Options { network: Some(network.clone()), ..Options::with(&["--replicas", "2"]) };
    let cluster = Cluster::up(options)?;
    Ledger::create(&mut cluster.connect()?)?;
    let ports: Vec<u16> = all_ready(&cluster, 3)?.into_values().collect();
    let ledger = Ledger::follow(&ports, 0, 4).paced();
    ledger.wait_for_progress(100, PATIENCE)?;
    // Where the nodes are away for everybody another writer would do no better.
    let (three, before) = (["a1", "a2", "b1"], epoch(&cluster)?);
    three.iter().for_each(|node| network.cut(node));
    std::thread::sleep(Duration::from_secs(5));
    three.iter().for_each(|node| network.join(node));
    ledger.wait_for_progress(100, PATIENCE)?;
    ensure!(epoch(&cluster)? == before, "the writer was replaced\n{}", cluster.logs());
    // Of two replicas that are equally far the first is tried first.
    let stranded = ["writer", "replica-1"];
    stranded.iter().for_each(|name| network.cut_from(name, &three));
    cluster.wait_until("the one that can writes", |status| is(status, "replica-2", "writer"))?;
    ledger.wait_for_progress(100, PATIENCE)?;
    stranded.iter().for_each(|name| network.join(name));
    cluster.wait_until("the others follow", |status| {
        stranded.iter().all(|name| is(status, name, "replica"))
    })?;
    // A dead node counts together with two that only the writer cannot reach.
    cluster.kill("a1", "KILL")?;
    network.cut_from("replica-2", &["b1", "c1"]);
    successor(&cluster, "replica-2")?;
    ledger.wait_for_progress(100, PATIENCE)?;
    network.join("replica-2");
    cluster.start("a1")?;
    ledger.stop().verify(&mut cluster.connect()?)?;
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn a_writer_that_reaches_its_first_group_and_not_a_later_one_makes_way() -> Result<()> {
    cut_off_from_a_later_group(&[])
}

#[cfg(feature = "suites")]
#[test]
fn a_writer_that_reaches_only_its_first_group_and_no_control_plane_is_replaced() -> Result<()> {
    cut_off_from_a_later_group(&["control"])
}

fn cut_off_from_a_later_group(also: &[&'static str]) -> Result<()> {
    let network = Network::new()?;
    let arguments = ["--replicas", "1", "--spares", "--group-size", "8MB"];
    let options = Options { network: Some(network.clone()), ..Options::with(&arguments) };
    let cluster = Cluster::up(options)?;
    Ledger::create(&mut cluster.connect()?)?;
    let ports: Vec<u16> = all_ready(&cluster, 2)?.into_values().collect();
    let ledger = Ledger::follow(&ports, 0, 4);
    ledger.wait_for_progress(100, PATIENCE)?;
    let status = cluster.status()?;
    let holds = |group: usize, node: &str| {
        let members = status["groups"][group]["members"].as_array();
        members.is_some_and(|members| members.iter().any(|member| member["node"] == node))
    };
    let nodes = ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"].into_iter();
    let later: Vec<_> = nodes.filter(|node| holds(1, node) && !holds(0, node)).collect();
    ensure!(later.len() == 3, "{status:#}");
    network.cut_from("writer", &[&later[..], also].concat());
    successor(&cluster, "writer")?;
    ledger.wait_for_progress(100, PATIENCE)?;
    network.join("writer");
    ledger.stop().verify(&mut cluster.connect()?).map(drop)
}

/// Has PostgreSQL crash while all but the last page of a record of so many bytes is in its log.
fn crash_within_a_record(cluster: &Cluster, bytes: u32) -> Result<()> {
    for _ in 0..10 {
        let mut client = cluster.connect_when_ready()?;
        let message = format!(
            "select pg_backend_pid(), pg_logical_emit_message(false, '', repeat('x', {bytes}))::text"
        );
        let row = client.query_one(&message, &[])?;
        let (pid, end): (i32, String) = (row.get(0), row.get(1));
        // Of a record that nobody waits for only whole pages are written.
        let unwritten = format!("select ('{end}' - pg_current_wal_flush_lsn())::bigint");
        let began = Instant::now();
        while value::<i64>(&mut client, &unwritten)? >= 8192 {
            ensure!(began.elapsed() < PATIENCE, "the record is not written");
            std::thread::sleep(Duration::from_millis(10));
        }
        if value::<i64>(&mut client, &unwritten)? > 0 {
            let mut other = cluster.connect()?;
            signal(u32::try_from(pid)?, libc::SIGKILL);
            ensure!(other.batch_execute("select pg_sleep(60)").is_err(), "it has not crashed");
            return Ok(());
        }
    }
    anyhow::bail!("somebody else has flushed the log every time")
}

#[cfg(feature = "suites")]
#[test]
fn a_replica_keeps_its_sessions_when_it_takes_over_behind_a_record_that_a_crash_cut_off()
-> Result<()> {
    // Within a segment of the log, and over the end of one.
    for bytes in [30_000, 17 << 20] {
        let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
        let mut reader = connect_to(all_ready(&cluster, 2)?["replica-1"])?;
        // It is to get that record from the volume, not from the writer.
        let receiver = "select max(pid) from pg_stat_wal_receiver where status = 'streaming'";
        let receiver = loop {
            match value::<Option<i32>>(&mut reader, receiver)? {
                Some(pid) => break u32::try_from(pid)?,
                None => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        signal(receiver, libc::SIGSTOP);
        crash_within_a_record(&cluster, bytes)?;
        cluster.connect_when_ready()?.batch_execute("create table behind as select 42 n")?;
        cluster.kill("writer", "KILL")?;
        signal(receiver, libc::SIGCONT);
        successor(&cluster, "writer")?;
        ensure!(value::<i32>(&mut reader, "select n from behind")? == 42);
    }
    Ok(())
}
