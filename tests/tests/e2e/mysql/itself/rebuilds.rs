//! An in-place `ALTER TABLE` keeps every row, although MySQL 8.4.2 by itself does not (`mysql` rule `scans-see-no-removals`).

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::{Context as _, Result, ensure};
use tests::{Cluster, rounds};

use super::{on_both_series, up};
use crate::mysql::harness::{Session, connect, eventually, numbers, refusal, value};

const ROWS: u64 = 3000;
/// The scan lets go of its page whenever this buffer is full, which is when it can lose its place.
const REBUILD: &str =
    "SET innodb_ddl_buffer_size = 65536; ALTER TABLE d.t FORCE, ALGORITHM = INPLACE";
/// Adds a row before each of the lasting ones, which have the even ids.
const FILL_GAPS: &str = "INSERT INTO d.t SELECT 2 * seq - 1, '' FROM d.numbers ORDER BY seq";

fn check_rows(root: &mut Session, when: &str) -> Result<()> {
    let found = value(root, "SELECT SUM(id % 2 = 0) FROM d.t")?;
    ensure!(found == ROWS.to_string(), "{found} of {ROWS} rows are left after a rebuild {when}");
    Ok(())
}

/// A snapshot keeps deleted rows from being purged until the rebuild begins. Purge then overtakes the scan.
fn rebuild_beside_purge(cluster: &Cluster, root: &mut Session) -> Result<()> {
    let mut holder = connect(cluster.writer_port())?;
    root.query(FILL_GAPS)?;
    holder.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
    root.query("DELETE FROM d.t WHERE id % 2 = 1 ORDER BY id")?;
    holder.query("COMMIT")?;
    root.query(REBUILD)?;
    check_rows(root, "beside purge")
}

/// On a stock 8.4.2 this rebuild can fail with a duplicate key, although the table has none.
fn rebuild_beside_rollbacks(cluster: &Cluster, root: &mut Session) -> Result<()> {
    let (mut inserter, is_over) = (connect(cluster.writer_port())?, AtomicBool::new(false));
    std::thread::scope(|scope| {
        let inserting = scope.spawn(|| {
            while !is_over.load(SeqCst) {
                inserter.query(&format!("BEGIN; {FILL_GAPS}; ROLLBACK"))?;
            }
            anyhow::Ok(())
        });
        let rebuilt = root.query(REBUILD);
        is_over.store(true, SeqCst);
        inserting.join().expect("no panic")?;
        rebuilt?;
        check_rows(root, "beside rollbacks")
    })
}

/// Purge must go on after a statement that has paused it, however that has ended.
fn check_purge_resumes(root: &mut Session) -> Result<()> {
    refusal(root, "ALTER TABLE d.t ADD UNIQUE (v(1))")?;
    root.query("CREATE PROCEDURE d.rebuild() OPTIMIZE TABLE d.t; CALL d.rebuild()")?;
    eventually(|| {
        let status = root.query("SHOW ENGINE INNODB STATUS")?;
        let status = status.get("Status").unwrap_or_default();
        let purge = status.lines().find(|line| line.starts_with("Purge done"));
        ensure!(purge.is_some_and(|line| line.contains("state: running")), "{purge:?}");
        Ok(())
    })
}

/// Purge waits for a table's lock behind an `ALTER`, which waits for an open transaction. A `DROP PARTITION` that then
/// copied its table instead would keep the partition's rows.
fn check_stuck_purge(cluster: &Cluster, root: &mut Session) -> Result<()> {
    let port = cluster.writer_port();
    let (mut holder, mut blocker, mut waiter) = (connect(port)?, connect(port)?, connect(port)?);
    root.query(
        "CREATE TABLE d.locked (id INT PRIMARY KEY); INSERT INTO d.locked VALUES (1);
         CREATE TABLE d.parts (id INT PRIMARY KEY) PARTITION BY RANGE (id)
         (PARTITION low VALUES LESS THAN (10), PARTITION high VALUES LESS THAN MAXVALUE); INSERT INTO d.parts VALUES (1), (11)",
    )?;
    holder.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
    root.query("DELETE FROM d.locked")?;
    blocker.query("SET transaction_isolation = 'READ-COMMITTED'; BEGIN; SELECT * FROM d.locked")?;
    let waiting =
        std::thread::spawn(move || waiter.query("ALTER TABLE d.locked ADD n INT").is_ok());
    let pending =
        "SELECT COUNT(*) FROM performance_schema.metadata_locks WHERE lock_status = 'PENDING'";
    let wait_for_waiters = |root: &mut Session, count: &str| {
        eventually(|| {
            (value(root, pending)? == count).then_some(()).context("too few sessions wait")
        })
    };
    wait_for_waiters(root, "1")?;
    holder.query("COMMIT")?;
    wait_for_waiters(root, "2")?;

    let drop = "ALTER TABLE d.parts DROP PARTITION low";
    let said = refusal(root, drop)?;
    ensure!(said.contains("purge did not pause"), "{said}");
    blocker.query("COMMIT")?;
    ensure!(waiting.join().expect("no panic"));
    ensure!(value(root, &format!("{drop}; SELECT GROUP_CONCAT(id) FROM d.parts"))? == "11");
    Ok(())
}

fn check(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &["--set=innodb_buffer_pool_size=64M"], &[])? else {
        return Ok(());
    };
    let mut root = connect(cluster.writer_port())?;
    root.query(&format!(
        "CREATE DATABASE d; CREATE TABLE d.t (id INT PRIMARY KEY, v VARCHAR(900));
         CREATE TABLE d.numbers (seq INT PRIMARY KEY) SELECT seq FROM {};
         INSERT INTO d.t SELECT 2 * seq, REPEAT('x', 900) FROM d.numbers",
        numbers(ROWS)
    ))?;
    for _ in 0..rounds(8, 50) {
        rebuild_beside_purge(&cluster, &mut root)?;
        rebuild_beside_rollbacks(&cluster, &mut root)?;
    }
    if series == "8.4" {
        check_stuck_purge(&cluster, &mut root)?;
    }
    check_purge_resumes(&mut root)?;

    let online = "ALTER TABLE d.t ADD KEY (v(3)), LOCK = NONE";
    if matches!(value(&mut root, "SELECT VERSION()")?.as_str(), "8.4.2" | "8.4.3") {
        let said = refusal(&mut root, online)?;
        ensure!(said.contains("can lose rows") && said.contains("LOCK=NONE"), "{said}");
    } else {
        root.query(online)?;
    }
    root.query("ALTER TABLE d.t ADD n INT, ALGORITHM = INSTANT")?;
    let said = refusal(&mut root, "ALTER TABLE d.t ADD KEY (n), ALGORITHM = INSTANT")?;
    ensure!(said.starts_with("ALGORITHM=INSTANT is not supported"), "{said}");
    Ok(())
}

on_both_series!(an_in_place_rebuild_keeps_every_row, check);
