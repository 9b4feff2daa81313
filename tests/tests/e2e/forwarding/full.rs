//! Write forwarding with heavier clients, through failovers, and between regions.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use tests::cluster::connect_to;
use tests::cluster::regions::Regions;
use tests::hard::value;
use tests::{Cluster, Options};

use super::{INSERT, add_rules, client, eventually, on_replica, up};

const JDBC_DRIVER: &str = "/usr/share/java/postgresql.jar";
const COUNT: &str = "select count(*) from notes";
const LEVELS: [&str; 2] = ["session", "global"];

#[test]
fn without_the_option_a_replica_refuses_writes() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let refused = on_replica(cluster.reader_port(), "session")?.batch_execute("create table t ()");
    ensure!(refused.expect_err("refused").code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
    Ok(())
}

#[test]
fn pgbench_psycopg_and_jdbc_write_through_a_replica() -> Result<()> {
    let cluster = up("1")?;
    let port = cluster.reader_port();
    client("pgbench", port, "", &["--initialize", "--quiet"])?;
    for mode in ["simple", "extended", "prepared"] {
        let scripts = ["-b", "tpcb-like", "-b", "select-only"];
        let global = "options='-c sixfold.consistency=global'";
        client(
            "pgbench",
            port,
            global,
            &[&["-n", "-c2", "-t50", "-M", mode], &scripts[..]].concat(),
        )?;
    }
    tests::tools::check_pgbench_sums(&cluster)?;

    add_rules(&cluster, "hostssl all alice all scram-sha-256\n")?;
    let alice = "user=alice password=secret channel_binding=require";
    eventually("alice writes", || client("psql", port, alice, &["-Xwc", INSERT]))?;
    cluster.connect()?.batch_execute("grant all on schema public to alice")?;
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut python = Command::new(sources.join("../target/tools/venv/bin/python"));
    python.arg(sources.join("python/forwarding.py"));
    let mut java = Command::new("java");
    java.args(["-cp", JDBC_DRIVER]).arg(sources.join("java/Forwarding.java"));
    for mut command in [python, java] {
        let output = command.arg(port.to_string()).output()?;
        ensure!(
            output.status.success(),
            "{command:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs the drivers' sources: make test-drivers"]
fn the_suites_of_psycopg_and_asyncpg_give_the_writers_results() -> Result<()> {
    let cluster = Cluster::up(super::pair::options())?;
    let ports = [cluster.port(), super::pair::replica_port(&cluster)?];
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let drivers = sources.join("../target/tools/drivers");
    let status = Command::new(drivers.join("venv/bin/python"))
        .arg(sources.join("python/forwarding_suites.py"))
        .arg(drivers)
        .args(ports.map(|port| port.to_string()))
        .status()?;
    ensure!(status.success(), "the results differ; see above");
    Ok(())
}

/// Clients that count up in one row each, and check every read against what was acknowledged before it began.
#[derive(Default)]
struct Counters {
    /// By level; also what the global client must see of the other's row.
    acknowledged: [AtomicI32; 2],
    /// Reads that a replica answered, by level.
    local_reads: [AtomicUsize; 2],
    is_over: AtomicBool,
}

impl Counters {
    /// One write and one read. Returns the row's value and what it must be at least.
    fn step(&self, client: &mut Client, at: usize) -> Result<(i32, i32), postgres::Error> {
        let update = format!("update counters set n = n + 1 where level = {at} returning n");
        // The global client reads the other's row, mostly without having written.
        if at == 0 || self.local_reads[at].load(SeqCst).is_multiple_of(4) {
            self.acknowledged[at].store(client.query_one(&update, &[])?.get(0), SeqCst);
        }
        let least = self.acknowledged[0].load(SeqCst);
        let row =
            client.query_one("select n, pg_is_in_recovery() from counters where level = 0", &[])?;
        self.local_reads[at].fetch_add(row.get::<_, bool>(1).into(), SeqCst);
        Ok((row.get(0), least))
    }

    fn run(&self, port: u16, at: usize) -> Result<()> {
        while !self.is_over.load(SeqCst) {
            let mut client = on_replica(port, LEVELS[at])?;
            // Now and then a new session, since the replica may have been promoted.
            for _ in 0..20 {
                let Ok((seen, least)) = self.step(&mut client, at) else { break };
                ensure!(seen >= least, "a {} read saw {seen} after {least}", LEVELS[at]);
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        Ok(())
    }

    fn wait_for_progress(&self) -> Result<()> {
        let counts = || [0, 1].map(|at| self.local_reads[at].load(SeqCst));
        let before = counts();
        eventually("both levels read from a replica", || {
            ensure!(counts().iter().zip(before).all(|(now, before)| *now > before + 10));
            Ok(())
        })
    }

    /// Runs the clients at a reader endpoint through each of the faults.
    fn check(port: u16, faults: &[&dyn Fn() -> Result<()>]) -> Result<()> {
        let create =
            "create table counters as select level, 0 as n from generate_series(0, 1) level";
        on_replica(port, "session")?.batch_execute(create)?;
        let counters = &Counters::default();
        std::thread::scope(|scope| {
            let clients = [0, 1].map(|at| scope.spawn(move || counters.run(port, at)));
            let survived = counters.wait_for_progress().and_then(|()| {
                faults
                    .iter()
                    .try_for_each(|fault| fault().and_then(|()| counters.wait_for_progress()))
            });
            counters.is_over.store(true, SeqCst);
            clients
                .into_iter()
                .try_for_each(|client| client.join().expect("no panic"))
                .and(survived)
        })
    }
}

#[test]
fn session_and_global_reads_are_never_stale_through_failovers() -> Result<()> {
    let cluster = up("2")?;
    let crash = || cluster.kill("writer", "KILL");
    let switch = || {
        cluster.start("writer")?;
        eventually("the writer is exchanged", || cluster.sixfold(&["failover"]).map(drop))
    };
    Counters::check(cluster.reader_port(), &[&crash, &switch])
}

#[test]
fn a_secondary_region_keeps_each_level_through_switchovers_and_a_failover() -> Result<()> {
    let options = Options::with(&["--region-latency=20", "--write-forwarding"]);
    let regions = Regions::up(&["east", "west"], options)?;
    let west = regions.port(1) + 1;
    let switch = |to: usize| {
        regions.wait_until_current(to, regions.view(1 - to)?.config.term())?;
        regions.global(&["switchover", "--to", regions.names[to]]).map(drop)
    };
    Counters::check(west, &[&|| switch(1).and_then(|()| switch(0))])?;

    let mut old = on_replica(west, "session")?;
    old.batch_execute("create table notes (id serial)")?;
    switch(1)?;
    eventually("the session of the old term ends", || {
        ensure!(old.batch_execute("select 1").is_err());
        Ok(())
    })?;
    let in_east = |level| on_replica(regions.port(0) + 1, level);
    let (mut eventual, mut session, mut global) =
        (in_east("eventual")?, in_east("session")?, in_east("global")?);
    session.batch_execute(INSERT)?;
    ensure!(value::<i64>(&mut connect_to(regions.port(1))?, COUNT)? == 1);
    eventually("the replica has the row", || {
        ensure!(value::<i64>(&mut eventual, COUNT)? == 1);
        Ok(())
    })?;

    // The log stops, but forwarding does not go through the proxies. The failover then loses this commit.
    regions.wan.set_cut(true);
    session.batch_execute(INSERT)?;
    let counts = [&mut eventual, &mut session, &mut global].map(|it| value::<i64>(it, COUNT).ok());
    ensure!(counts == [Some(1), Some(2), Some(2)], "{counts:?}");
    regions.cluster.kill("west", "KILL")?;
    regions.global(&["failover", "--to=east", "--allow-data-loss"])?;
    let counts = [&mut eventual, &mut session, &mut global].map(|it| value::<i64>(it, COUNT).ok());
    ensure!(counts == [Some(1), None, None], "a session has gone back in time: {counts:?}");
    eventual.batch_execute(INSERT)?;
    ensure!(value::<i64>(&mut eventual, COUNT)? == 2);
    Ok(())
}
