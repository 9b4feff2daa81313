//! Random statements of every kind, while replicas start and writers fail. A replica that has caught up equals the writer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use anyhow::{Context as _, Result, ensure};
use tests::{Cluster, Moments, rounds};

use super::harness::{connect, crash, eventually, login, ready, up, value, verify};
use super::tools::contents;

const INSTANCES: [&str; 3] = ["writer", "replica-1", "replica-2"];
const SCHEMA: &str = "CREATE DATABASE m; USE m; CREATE TABLE mark (n INT) SELECT 0 AS n; CREATE SEQUENCE s CACHE 2;
    CREATE TABLE t0 (id INT PRIMARY KEY, n DOUBLE); CREATE TABLE t1 LIKE t0; CREATE TABLE keyless (n INT);
    CREATE TABLE xa (id INT PRIMARY KEY); CREATE TABLE history (id INT PRIMARY KEY, n INT) WITH SYSTEM VERSIONING;
    CREATE TABLE parent (id INT PRIMARY KEY); CREATE TABLE child (id INT, FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE);
    CREATE TRIGGER noted AFTER INSERT ON parent FOR EACH ROW INSERT INTO child VALUES (NEW.id)";
/// `#` stands for a small number, `$` for a large one and `?` for a table.
const REPLAYED: &[&str] = &[
    "REPLACE INTO ? (id, n) VALUES (#, RAND())",
    "BEGIN; UPDATE ? SET n = n + 1; SAVEPOINT p; DELETE FROM ?; ROLLBACK TO p; COMMIT",
    "INSERT INTO keyless VALUES (#), (NEXTVAL(s)); DELETE FROM keyless LIMIT 1",
    "DO NEXTVAL(s)",
    "INSERT INTO history VALUES (#, 0) ON DUPLICATE KEY UPDATE n = n + 1; DELETE FROM history WHERE id = # + 1",
    "REPLACE INTO parent VALUES (#)",
    "SET STATEMENT gtid_domain_id = #, server_id = $ FOR INSERT INTO keyless VALUES ($)",
    "RENAME TABLE t0 TO swap, t1 TO t0, swap TO t1",
    "ALTER TABLE ? DROP KEY IF EXISTS n, ADD KEY (n), FORCE",
    "CREATE OR REPLACE TABLE made ENGINE=MyISAM SELECT UUID() AS u, # AS n",
    "TRUNCATE ?",
    "CREATE OR REPLACE USER u#; GRANT SELECT ON m.mark TO u#",
    "OPTIMIZE TABLE ?; FLUSH BINARY LOGS",
];
const XA: &[&str] = &[
    "XA START '$'; INSERT INTO xa VALUES ($); XA END '$'; XA PREPARE '$'; XA COMMIT '$'",
    "XA START '$'; INSERT INTO xa VALUES ($); XA END '$'; XA PREPARE '$'; XA ROLLBACK '$'",
    "XA START '$'; INSERT INTO xa VALUES ($); XA END '$'; XA COMMIT '$' ONE PHASE",
];
/// These make replicas move, which would hide a fault of the others. So only some rounds have one.
const MOVING: &[&str] = &[
    "ALTER TABLE ? DROP IF EXISTS u; ALTER TABLE ? ADD u UUID DEFAULT UUID()",
    "SET STATEMENT sql_log_bin = 0 FOR INSERT INTO keyless VALUES ($)",
    "CREATE EVENT e$ ON SCHEDULE AT NOW() DO INSERT INTO keyless VALUES (RAND() * 100)",
    "CREATE OR REPLACE EVENT daily ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY DO DO #",
    "RESET MASTER",
    "CREATE OR REPLACE SERVER other FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'h#')",
    "REPLACE INTO mysql.time_zone_name VALUES ('z#', $)",
];

fn choose(random: &mut Moments, choices: &[&str]) -> String {
    let template = choices[random.below(choices.len() as u64) as usize];
    let [small, large, table] = [10, 1 << 30, 2].map(|bound| random.below(bound).to_string());
    format!("USE m; {template}")
        .replace('#', &small)
        .replace('$', &large)
        .replace('?', &format!("t{table}"))
}

/// Conflicts and lost connections are part of the test; other errors are its own.
fn run(port: u16, sql: &str) -> Result<bool> {
    let outcome = login(port, "root", "").ok().map(|mut session| session.query(sql));
    match outcome {
        Some(Err(error))
            if matches!(error.code(), Some(1054 | 1064 | 1146 | 1238 | 1290 | 1971)) =>
        {
            Err(error).context(sql.to_owned())
        }
        outcome => Ok(matches!(outcome, Some(Ok(_)))),
    }
}

/// The writer, and the replicas.
fn roles(cluster: &Cluster) -> Result<(String, Vec<&'static str>)> {
    let writer = eventually(|| {
        value(&mut login(cluster.writer_port(), "root", "")?, "SELECT @@aurora_server_id")
    })?;
    let replicas = INSTANCES.into_iter().filter(|name| *name != writer).collect();
    Ok((writer, replicas))
}

fn disturb(cluster: &Cluster, kind: u64, random: &mut Moments) -> Result<()> {
    let (writer, replicas) = roles(cluster)?;
    match kind {
        0 => crash(cluster, replicas[random.below(2) as usize]),
        1 => run(cluster.writer_port(), &choose(random, MOVING)).map(drop),
        _ => {
            cluster.kill(&writer, "KILL")?;
            ensure!(roles(cluster)?.0 != writer, "no failover");
            cluster.start(&writer)
        }
    }
}

fn compare(cluster: &Cluster) -> Result<()> {
    let mut root = connect(cluster.writer_port())?;
    eventually(|| {
        let pending =
            value(&mut root, "SELECT COUNT(*) FROM mysql.event WHERE execute_at IS NOT NULL")?;
        (pending == "0").then_some(()).context("an event has not run")
    })?;
    let read = "SELECT n, (SELECT GROUP_CONCAT(status) FROM mysql.event) AS events FROM m.mark";
    let (mark, expected) =
        (root.query(&format!("UPDATE m.mark SET n = n + 1; {read}"))?, contents(&mut root)?);
    for name in roles(cluster)?.1 {
        let port = ready(cluster, name, "replica")?;
        let found = eventually(|| {
            let mut session = login(port, "root", "")?;
            ensure!(session.query(read)? == mark, "{name} does not catch up");
            contents(&mut session)
        })?;
        ensure!(found == expected, "{name} has\n{found:?}\nand the writer\n{expected:?}");
    }
    for prepared in root.query("XA RECOVER FORMAT = 'SQL'")?.rows {
        root.query(&format!("XA COMMIT {}", prepared[3].as_deref().unwrap_or_default()))?;
    }
    Ok(())
}

pub(super) fn check(options: &[&str]) -> Result<()> {
    let Some(cluster) =
        up(&[&["--replicas=2", "--set=event_scheduler=ON"], options].concat(), &[])?
    else {
        return Ok(());
    };
    let (port, mut random) = (cluster.writer_port(), Moments::default());
    connect(port)?.query(SCHEMA)?;
    for round in 0..rounds(3, 30) {
        let (stop, done) = (&AtomicBool::new(false), &AtomicU64::new(0));
        let progress = || {
            let goal = done.load(SeqCst) + 60;
            eventually(|| {
                (done.load(SeqCst) >= goal).then_some(()).context("no statement succeeds")
            })
        };
        std::thread::scope(|scope| {
            let clients = [REPLAYED, REPLAYED, XA, XA].map(|choices| {
                let mut random = random.another();
                scope.spawn(move || -> Result<()> {
                    while !stop.load(SeqCst) {
                        done.fetch_add(run(port, &choose(&mut random, choices))?.into(), SeqCst);
                        random.pause(10);
                    }
                    Ok(())
                })
            });
            let after = progress().and_then(|()| disturb(&cluster, round % 3, &mut random));
            let after = after.and_then(|()| progress());
            stop.store(true, SeqCst);
            clients.into_iter().try_for_each(|client| client.join().expect("no panic")).and(after)
        })?;
        compare(&cluster).with_context(|| format!("round {round}\n{}", cluster.logs()))?;
    }
    for name in INSTANCES {
        let log = std::fs::read_to_string(cluster.data_dir().join(format!("log/{name}.log")))?;
        log.lines()
            .filter_map(|line| line.split_once("why="))
            .for_each(|(_, why)| println!("{name} moved: {why}"));
        // A promotion can be called off.
        let is_restart =
            |line: &str| line.contains("restarting this replica") && !line.contains("promoted");
        ensure!(!log.lines().any(is_restart), "{name} has ended its sessions");
    }
    verify(&cluster)
}

#[test]
fn a_replica_that_has_caught_up_equals_the_writer() -> Result<()> {
    check(&[])
}
