//! What clients see, on the writer and on replicas, through failovers, and with stock PostgreSQL as the control.
//! `docs/use/replicas.md` says what is promised.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to, port_of, signal};
use tests::history::{
    History, Isolation, Outcome, Places, Promise, Step, Study, Transaction, Workload,
    create_routines,
};
use tests::waiting::wait_for_sessions;
use tests::{Cluster, Moments, Options, Stock};

const STUDIES: [(Workload, Isolation); 4] = [
    (Workload::Lists, Isolation::Serializable),
    (Workload::Lists, Isolation::RepeatableRead),
    (Workload::Lists, Isolation::ReadCommitted),
    (Workload::Registers, Isolation::Serializable),
];

/// The instances that are ready in this role: their names and ports.
fn ready(status: &Value, role: &str) -> Vec<(String, u16)> {
    let instances = status["instances"].as_array().map_or(&[][..], Vec::as_slice);
    let wanted = instances.iter().filter(|one| one["state"] == "ready" && one["role"] == role);
    let named = |one: &Value| {
        Some((one["name"].as_str()?.to_owned(), port_of(one["endpoint"].as_str()?).ok()?))
    };
    wanted.filter_map(named).collect()
}

fn wait_for_replicas(cluster: &Cluster, count: usize) -> Result<Vec<(String, u16)>> {
    let what = format!("a writer and {count} replicas are ready");
    let status = cluster.wait_until(&what, |status| {
        ready(status, "writer").len() == 1 && ready(status, "replica").len() == count
    })?;
    Ok(ready(&status, "replica"))
}

fn writer(cluster: &Cluster) -> Result<String> {
    let writer = ready(&cluster.status()?, "writer").pop();
    Ok(writer.context("a writer")?.0)
}

/// The studies keep every core busy, so the control plane can miss the replicas' heartbeats. It then refuses, and has
/// changed nothing.
#[cfg(feature = "suites")]
fn switch_over(cluster: &Cluster) -> Result<()> {
    let began = Instant::now();
    loop {
        let output = cluster.try_sixfold(&["failover"])?;
        let said = String::from_utf8_lossy(&output.stderr);
        if !said.contains("has no replica to promote") || began.elapsed() >= PATIENCE {
            ensure!(output.status.success(), "{said}\n{}", cluster.logs());
            return Ok(());
        }
        wait_for_replicas(cluster, 2)?;
    }
}

struct Studies(Vec<(Isolation, Study)>);

impl Studies {
    fn start(places: &Places) -> Result<Studies> {
        create_routines(&mut connect_to(places.writer)?)?;
        let mut moments = Moments::default();
        let start = |(workload, isolation)| {
            Ok((isolation, Study::start(workload, isolation, places, &mut moments)?))
        };
        Ok(Studies(STUDIES.into_iter().map(start).collect::<Result<_>>()?))
    }

    fn wait_for_progress(&self) -> Result<()> {
        let between_faults = tests::rounds(10, 40);
        self.0.iter().try_for_each(|(_, study)| study.wait_for_progress(between_faults))
    }

    /// Ends them, and holds each to what its isolation level is promised.
    fn check(self, writer: &mut Client) -> Result<()> {
        for (isolation, study) in self.0 {
            let history = study.end(writer)?;
            let count = |end| history.transactions.iter().filter(|one| one.outcome == end).count();
            let counts = [Outcome::Committed, Outcome::Aborted, Outcome::Unknown].map(count);
            eprintln!("{:?}, {isolation:?}: {counts:?}", history.workload);
            history.keeps(Promise::Writer(isolation))?;
            history.keeps(Promise::Replicas)?;
            if isolation != Isolation::ReadCommitted {
                history.keeps(Promise::Everybody)?;
            }
        }
        Ok(())
    }
}

#[cfg(feature = "suites")]
#[test]
fn each_level_keeps_its_promise_while_the_writer_is_killed_hangs_and_is_exchanged() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "2"]))?;
    let replicas = wait_for_replicas(&cluster, 2)?.into_iter().map(|(_, port)| port).collect();
    let (writer_port, readers) = (cluster.writer_port(), cluster.reader_port());
    let studies = Studies::start(&Places { writer: writer_port, readers, replicas })?;
    studies.wait_for_progress()?;

    cluster.kill("writer", "KILL")?;
    studies.wait_for_progress()?;
    cluster.start("writer")?;
    wait_for_replicas(&cluster, 2)?;

    let hung = writer(&cluster)?;
    cluster.kill(&hung, "STOP")?;
    cluster.wait_until("somebody else writes", |status| {
        ready(status, "writer").iter().any(|(name, _)| *name != hung)
    })?;
    studies.wait_for_progress()?;
    cluster.kill(&hung, "CONT")?;
    wait_for_replicas(&cluster, 2)?;

    switch_over(&cluster)?;
    studies.wait_for_progress()?;
    studies.check(&mut cluster.connect_when_ready()?)
}

#[cfg(feature = "suites")]
#[test]
fn stock_postgresql_with_a_streaming_replica_keeps_the_same_promises() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (replica, writer) = Stock::pair(dir.path())?;
    let places = Places { writer: writer.port, readers: replica.port, replicas: Vec::new() };
    let studies = Studies::start(&places)?;
    for _ in 0..tests::rounds(2, 4) {
        studies.wait_for_progress()?;
    }
    studies.check(&mut connect_to(writer.port)?)
}

/// Commits item 1 to key 1. Whoever runs it keeps the commit from ending though it is in the log.
const HELD: &str = "update fork set items = '{1}' where key = 1";

fn prepare_fork(writer: &mut Client) -> Result<()> {
    Ok(writer.batch_execute(
        "create table fork(key int primary key, items int[]); insert into fork values (1, '{}'), (2, '{}')",
    )?)
}

/// While the commit of [`HELD`] is held: a replica shows it, and the writer another one that came later.
fn fork(writer: &mut Client, replica: &mut Client) -> Result<History> {
    let read = |client: &mut Client| -> Result<Vec<Step>> {
        let rows = client.query("select key, items from fork order by key", &[])?;
        Ok(rows.iter().map(|row| Step::Read { key: row.get(0), found: row.get(1) }).collect())
    };
    let began = Instant::now();
    let on_replica = loop {
        match read(replica) {
            Ok(steps) if steps.contains(&Step::Read { key: 1, found: vec![1] }) => break steps,
            seen => ensure!(began.elapsed() < PATIENCE, "the held commit is not there: {seen:?}"),
        }
    };
    // On the stock server commits wait that do not say this.
    writer.batch_execute("set synchronous_commit = local")?;
    writer.batch_execute("update fork set items = '{1}' where key = 2")?;
    let on_writer = read(writer)?;
    let transaction = |session, on_replica, [began, ended]: [u64; 2], steps| {
        let outcome = Outcome::Committed;
        Transaction { session, on_replica, began, ended, outcome, steps }
    };
    let transactions = vec![
        transaction(1, false, [0, 7], vec![Step::Write { key: 1, item: 1 }]),
        transaction(2, true, [1, 2], on_replica),
        transaction(3, false, [3, 4], vec![Step::Write { key: 2, item: 1 }]),
        transaction(4, false, [5, 6], on_writer),
    ];
    Ok(History { workload: Workload::Lists, transactions })
}

/// Each keeps what is promised to it, and what is promised to nobody is not so.
fn is_long_fork(history: &History) -> Result<()> {
    history.keeps(Promise::Writer(Isolation::Serializable))?;
    history.keeps(Promise::Replicas)?;
    history.keeps(Promise::Everybody)?;
    let said = history.keeps(Promise::OneOrder).err().context("writer and replica agree")?;
    ensure!(format!("{said:#}").contains("G-nonadjacent"), "another anomaly: {said:#}");
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn writer_and_replica_may_show_two_commits_in_opposite_orders_as_stock_ones_do() -> Result<()> {
    // Stock: the commit waits for a synchronous replica that there is not.
    let dir = tempfile::tempdir()?;
    let (replica, writer) = Stock::pair(dir.path())?;
    let mut client = connect_to(writer.port)?;
    prepare_fork(&mut client)?;
    client.batch_execute("alter system set synchronous_standby_names = 'nobody'")?;
    client.batch_execute("select pg_reload_conf()")?;
    let mut late = connect_to(writer.port)?;
    let began = Instant::now();
    while late.query_one("show synchronous_standby_names", &[])?.get::<_, &str>(0) != "nobody" {
        ensure!(began.elapsed() < PATIENCE, "the setting does not take effect");
    }
    let held = std::thread::spawn(move || late.batch_execute(HELD));
    wait_for_sessions(&mut client, 1, HELD, &["SyncRep"])?;
    let history = fork(&mut client, &mut connect_to(replica.port)?)?;
    client.batch_execute("alter system reset synchronous_standby_names")?;
    client.batch_execute("select pg_reload_conf()")?;
    held.join().expect("no panic")?;
    is_long_fork(&history).context("stock PostgreSQL")?;

    // Here: the commit waits for another one's flush, and its session stands still when that is done.
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let (_, port) = wait_for_replicas(&cluster, 1)?.pop().context("a replica")?;
    let mut client = connect_to(cluster.port())?;
    prepare_fork(&mut client)?;
    client.batch_execute("create table first(n int)")?;
    let [mut first, mut late] = [connect_to(cluster.port())?, connect_to(cluster.port())?];
    let backend: i32 = late.query_one("select pg_backend_pid()", &[])?.get(0);
    let backend = u32::try_from(backend)?;
    let [first, held] = cluster.without_quorum(|| {
        let insert = "insert into first values (1)";
        let first = std::thread::spawn(move || first.batch_execute(insert));
        wait_for_sessions(&mut client, 1, insert, &["WALSync", "WALWrite"])?;
        let held = std::thread::spawn(move || late.batch_execute(HELD));
        wait_for_sessions(&mut client, 1, HELD, &["WALWrite"])?;
        signal(backend, libc::SIGSTOP);
        Ok([first, held])
    })?;
    let history = fork(&mut client, &mut connect_to(port)?);
    signal(backend, libc::SIGCONT);
    for thread in [first, held] {
        thread.join().expect("no panic")?;
    }
    is_long_fork(&history?)
}

/// A replica whose replay stands still.
fn pause(replica: &mut Client) -> Result<()> {
    replica.batch_execute("select pg_wal_replay_pause()")?;
    let began = Instant::now();
    while replica.query_one("select pg_get_wal_replay_pause_state()", &[])?.get::<_, &str>(0)
        != "paused"
    {
        ensure!(began.elapsed() < PATIENCE, "the replay goes on");
    }
    Ok(())
}

fn count(client: &mut Client) -> Result<i64> {
    Ok(client.query_one("select count(*) from mine", &[])?.get(0))
}

#[test]
fn a_replica_may_be_behind_and_a_session_that_waits_for_its_position_is_not() -> Result<()> {
    // A reader's snapshot may stop the replay for as long as it is there.
    let patient = ["--replicas", "2", "--set", "max_standby_streaming_delay=-1"];
    let cluster = Cluster::up(Options::with(&patient))?;
    let mut replicas = wait_for_replicas(&cluster, 2)?;
    let mut client = cluster.connect()?;
    create_routines(&mut client)?;
    client.batch_execute("create table mine as select generate_series(1, 1000) n")?;
    let position = |client: &mut Client| -> Result<String> {
        Ok(client.query_one("select seen_lsn()::text", &[])?.get(0))
    };
    let [(_, behind), (_, near)] = [replicas.remove(0), replicas.remove(0)];
    let (mut behind, mut near) = (connect_to(behind)?, connect_to(near)?);
    let began = Instant::now();
    for replica in [&mut behind, &mut near] {
        let there = "select to_regproc('wait_for_lsn') is not null";
        while !replica.query_one(there, &[])?.get::<_, bool>(0) {
            ensure!(began.elapsed() < PATIENCE, "the routines are not everywhere");
        }
    }
    behind.batch_execute(&format!("call wait_for_lsn('{}')", position(&mut client)?))?;
    pause(&mut behind)?;
    client.batch_execute("insert into mine values (1001)")?;
    let seen = position(&mut client)?;
    near.batch_execute(&format!("call wait_for_lsn('{seen}')"))?;
    ensure!(count(&mut near)? == 1001, "the session misses what it wrote");
    ensure!(count(&mut behind)? == 1000, "a replica that stands still has moved");
    let late = behind.batch_execute(&format!("call wait_for_lsn('{seen}', '100 ms')"));
    let late = anyhow::Error::from(late.expect_err("it has not got there"));
    ensure!(format!("{late:#}").contains("not yet to"), "{late:#}");
    let inside = behind.batch_execute(&format!("begin; call wait_for_lsn('{seen}')"));
    ensure!(inside.is_err(), "the transaction's snapshot may be older than what was waited for");
    behind.batch_execute("rollback")?;

    // Whoever waits does not stop the replay that it waits for.
    client.batch_execute("delete from mine where n <= 500")?;
    client.batch_execute("vacuum mine")?;
    let call = format!("call wait_for_lsn('{}', '20 s')", position(&mut client)?);
    let mut other = connect_to(ready_port(&mut behind)?)?;
    let waiting = std::thread::spawn({
        let call = call.clone();
        move || behind.batch_execute(&call).map(|()| behind)
    });
    wait_for_sessions(&mut other, 1, &call, &["PgSleep"])?;
    other.batch_execute("select pg_wal_replay_resume()")?;
    let mut behind = waiting.join().expect("no panic")?;
    ensure!(count(&mut behind)? == 501);

    // The writer is lost: one of them goes on, and neither has less than was seen.
    client.batch_execute("insert into mine values (1002)")?;
    let seen = position(&mut client)?;
    cluster.kill("writer", "KILL")?;
    cluster.wait_until("a replica writes", |status| ready(status, "writer").len() == 1)?;
    for client in [&mut behind, &mut near] {
        client.batch_execute(&format!("call wait_for_lsn('{seen}', '1 min')"))?;
        ensure!(count(client)? == 502, "a position from before the failover");
    }
    Ok(())
}

fn ready_port(client: &mut Client) -> Result<u16> {
    Ok(client.query_one("show port", &[])?.get::<_, &str>(0).parse()?)
}
