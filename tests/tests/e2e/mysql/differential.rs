//! Whatever a session does on the writer, a replica that has caught up has the same rows.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tests::cluster::PATIENCE;
use tests::{Cluster, rounds};

use super::harness::{Session, connect, login, ready, up, value};
use super::workload::{Templates, Workload, ensure_equal, read_all};

const EPISODES: usize = 6;
const SCHEMA: &str = "CREATE OR REPLACE DATABASE f; USE f; CREATE TABLE loaded (id INT PRIMARY KEY, code INT UNIQUE);
    CREATE TABLE prices (id INT PRIMARY KEY, price INT, discount INT DEFAULT 0); INSERT INTO prices VALUES (1, 100, 50);
    CREATE TABLE notes (id INT PRIMARY KEY, note TEXT) WITH SYSTEM VERSIONING; INSERT INTO notes VALUES (1, 'a');
    CREATE TABLE parent (id INT PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (id INT PRIMARY KEY, parent INT REFERENCES parent (id) ON DELETE CASCADE) WITH SYSTEM VERSIONING;
    CREATE TABLE tree (id INT PRIMARY KEY, up INT REFERENCES tree (id) ON DELETE CASCADE) WITH SYSTEM VERSIONING;
    CREATE TABLE referrer (id INT REFERENCES parent (id)); CREATE TABLE another LIKE child;
    CREATE TABLE days (id INT PRIMARY KEY, at TIMESTAMP, day DATE AS (DATE(at)) STORED, next DATE AS (day + INTERVAL 1 DAY) VIRTUAL, KEY (next));
    INSERT INTO child VALUES (1, 1); INSERT INTO tree VALUES (1, NULL), (2, 1)";
/// Scripts that stock replication gets wrong, or that look like them, and whether the replica has to move.
const KNOWN: [(&str, bool); 15] = [
    (
        "SET time_zone = '+09:00'; INSERT INTO days (id, at) VALUES (3, '2026-03-02 01:00:00'), (4, '2026-03-02 01:00:00')",
        true,
    ),
    // Here both times are on the first of March, and the stored day is the second.
    (
        "SET time_zone = '+00:00'; REPLACE INTO days (id, at) VALUES (3, '2026-03-01 02:00:00'); \
         INSERT INTO days (id) VALUES (4) ON DUPLICATE KEY UPDATE at = '2026-03-01 02:00:00'",
        false,
    ),
    ("SET time_zone = '+09:00'; BEGIN; UPDATE days SET at = '2026-03-04 01:00:00'; COMMIT", true),
    ("SET time_zone = '-07:30'; UPDATE days SET at = '2026-03-05 23:00:00' WHERE id = 3", true),
    // The replaying thread gets the zone of the DDL.
    (
        "SET time_zone = '+09:00'; CREATE TABLE zoned (at TIMESTAMP DEFAULT '2026-03-02 01:00:00'); UPDATE prices SET price = 1; \
         SET time_zone = '+00:00'; INSERT INTO days (id, at) VALUES (5, '2026-03-02 23:00:00'); UPDATE days SET id = id + 10",
        false,
    ),
    ("SET binlog_row_image = MINIMAL; REPLACE INTO prices (id, price) VALUES (1, 80)", false),
    ("UPDATE child SET id = 2", false),
    (
        "SET unique_checks = 0, foreign_key_checks = 0; BEGIN; INSERT INTO loaded VALUES (1, 1); COMMIT; TRUNCATE loaded",
        false,
    ),
    (
        "SET unique_checks = 0, foreign_key_checks = 0; BEGIN; INSERT INTO loaded VALUES (1, 1), (2, 2); \
         INSERT INTO loaded VALUES (3, 3), (3, 4); INSERT INTO loaded VALUES (5, 5); COMMIT",
        true,
    ),
    // The error begins as a warning.
    (
        "TRUNCATE loaded; SET unique_checks = 0, foreign_key_checks = 0; BEGIN; INSERT INTO loaded VALUES (1, 1); \
         INSERT INTO loaded VALUES (2, 2), (3, 'x'); COMMIT",
        true,
    ),
    ("SET binlog_row_image = NOBLOB; UPDATE notes SET id = 2", true),
    ("DELETE FROM parent", true),
    ("DELETE FROM tree WHERE id = 1", true),
    // More than one file of the stream that the replica's server is given.
    (
        "CREATE TABLE wide (b LONGBLOB); INSERT INTO wide VALUES (REPEAT('a', 6e6)); UPDATE wide SET b = REPEAT('b', 6e6); \
         INSERT INTO wide VALUES ('c'); DELETE FROM wide WHERE b <> 'c'",
        true,
    ),
    // It fails at a parent, after it has dropped other tables.
    ("CREATE OR REPLACE DATABASE f", true),
];

pub(super) struct Pair {
    writer: Session,
    replica: u16,
}

impl Pair {
    pub fn new(cluster: &Cluster) -> Result<Pair> {
        let (replica, mut writer) =
            (ready(cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
        writer.query("CREATE DATABASE marks; CREATE TABLE marks.last SELECT 0 AS n")?;
        Ok(Pair { writer, replica })
    }

    /// A later move would hide a difference, so this is called after each step. Returns the replica's server.
    pub fn compare(&mut self) -> Result<String> {
        let mark =
            value(&mut self.writer, "UPDATE marks.last SET n = n + 1; SELECT n FROM marks.last")?;
        let (expected, begun) = (read_all(&mut self.writer, "= 'f'")?, Instant::now());
        let read = || {
            let mut session = login(self.replica, "root", "")?;
            ensure!(
                value(&mut session, "SELECT n FROM marks.last")? == mark,
                "it does not catch up"
            );
            Ok((read_all(&mut session, "= 'f'")?, value(&mut session, "SELECT @@server_id")?))
        };
        loop {
            match read() {
                Ok((found, server)) => return ensure_equal(&found, &expected).map(|()| server),
                Err(error) if begun.elapsed() > PATIENCE => return Err(error),
                Err(_) => std::thread::sleep(Duration::from_millis(10)),
            }
        }
    }
}

fn check_known(cluster: &Cluster, pair: &mut Pair) -> Result<()> {
    let log = || std::fs::read_to_string(cluster.data_dir().join("log/replica-1.log"));
    let stops = || {
        let is_stop =
            |line: &&str| line.contains("a cascade") || line.contains("not in its binary log");
        log().map(|log| log.lines().filter(is_stop).count())
    };
    pair.writer.query(SCHEMA)?;
    for (script, may_move) in KNOWN {
        pair.compare()?;
        let (mut session, before) = (connect(cluster.writer_port())?, stops()?);
        for sql in std::iter::once("USE f").chain(script.split("; ")) {
            if let Err(error) = session.query(sql) {
                ensure!(matches!(error.code(), Some(1062 | 1366 | 1451)), "{sql}: {error}");
            }
        }
        pair.compare().context(script)?;
        ensure!(may_move || stops()? == before, "it has moved after {script}\n{}", log()?);
    }
    ensure!(!log()?.contains("replication failed"), "{}", log()?);
    Ok(())
}

/// The comparison in the background would hide a difference too.
pub(super) const OPTIONS: [&str; 2] = ["--replicas=1", "--set=sixfold.replica_compare_interval=0"];

pub(super) fn check(series: &str) -> Result<()> {
    let Some(cluster) = up(&[&OPTIONS[..], &["--engine-version", series]].concat(), &[])? else {
        return Ok(());
    };
    let mut pair = Pair::new(&cluster)?;
    check_known(&cluster, &mut pair)?;
    super::generated::check_upserts(&mut connect(cluster.writer_port())?)?;
    check_seeds(&cluster, &mut pair, None)
}

/// Without templates, the statements are MariaDB's.
pub(super) fn check_seeds(
    cluster: &Cluster,
    pair: &mut Pair,
    templates: Option<&'static Templates>,
) -> Result<()> {
    let port = cluster.writer_port();
    let (mut failures, mut server, mut moves) = (Vec::new(), pair.compare()?, 0);
    let seeds = tests::moments::seeds(0..rounds(4, 1000))?;
    for &seed in &seeds {
        let mut workload = Workload::new(seed, "f");
        workload.templates = templates.unwrap_or(workload.templates);
        workload.create(port)?;
        for _ in 0..EPISODES {
            workload.episode(port)?;
            match pair.compare() {
                Ok(now) => moves += u64::from(std::mem::replace(&mut server, now) != server),
                Err(error) => {
                    println!("{}{error:#}", workload.script);
                    failures.push(seed);
                    break;
                }
            }
        }
    }
    println!("the replica has moved {moves} times in {} seeds", seeds.len());
    ensure!(failures.is_empty(), "the replica differs with the seeds {failures:?}");
    Ok(())
}

#[test]
fn a_replica_has_the_writers_rows_after_random_statements() -> Result<()> {
    check("10.11")
}
