//! Kills of a MySQL writer, many of them inside DDL that is larger than its memory and its cache.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Moments, rounds};

use super::{on_both_series, up};
use crate::mysql::harness::{
    Ledger, Session, connect, crash, eventually, login, numbers, value, verify,
};

const ROWS: u64 = 12_000;
/// Each keeps the rows of `big`. A build that follows a drop reuses pages that are still dirty.
const BUILDS: [&str; 5] = [
    "ALTER TABLE d.big ADD KEY wide (v(700))",
    "ALTER TABLE d.big DROP KEY wide",
    "ALTER TABLE d.big ADD KEY wide (v(500), id)",
    "ALTER TABLE d.big FORCE",
    "ALTER TABLE d.big DROP KEY wide",
];

/// Takes an id, and deletes its row, so that only the counter remembers it.
fn take_id(session: &mut Session, highest: &AtomicU64) -> Result<Option<u64>> {
    let id = value(session, "INSERT INTO d.ids VALUES (); SELECT LAST_INSERT_ID()")?.parse()?;
    if highest.fetch_max(id, SeqCst) >= id {
        return Ok(Some(id));
    }
    session.query("DELETE FROM d.ids")?;
    Ok(None)
}

fn check_big(port: u16) -> Result<()> {
    let checked = eventually(|| Ok(login(port, "root", "")?.query("CHECK TABLE d.big")?))?;
    ensure!(checked.rows.len() == 1 && checked.get("Msg_text") == Some("OK"), "{checked:?}");
    let intact =
        value(&mut connect(port)?, "SELECT SUM(v = REPEAT(SHA2(id, 256), 15)) FROM d.big")?;
    ensure!(intact == ROWS.to_string(), "{intact} rows are intact");
    Ok(())
}

fn check_kills(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &["--cache-size=8MB"], &[])? else { return Ok(()) };
    let port = cluster.writer_port();
    connect(port)?.query(&format!(
        "CREATE DATABASE d; CREATE TABLE d.ids (id BIGINT AUTO_INCREMENT PRIMARY KEY);
         CREATE TABLE d.big (id INT PRIMARY KEY, v TEXT); INSERT INTO d.big SELECT seq, REPEAT(SHA2(seq, 256), 15) FROM {}",
        numbers(ROWS)
    ))?;
    let (mut ledger, mut moments) = (Ledger::start(port, 2)?, Moments::from_seed(1));
    let (highest, reused, interrupted) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let kills = rounds(4, 100);
    for round in 0..kills {
        ledger.progress(5)?;
        let (mut builder, mut counter, is_over) =
            (connect(port)?, connect(port)?, AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for sql in BUILDS.iter().cycle().skip(round).take_while(|_| !is_over.load(SeqCst)) {
                    // The server refuses to add a key twice, or to drop one that is not there.
                    if builder.query(sql).is_err_and(|error| error.code().is_none()) {
                        interrupted.fetch_add(1, SeqCst);
                        return;
                    }
                }
            });
            scope.spawn(|| {
                while let Ok(again) = take_id(&mut counter, &highest) {
                    reused.fetch_max(again.unwrap_or(0), SeqCst);
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
            std::thread::sleep(Duration::from_millis(200 + moments.below(3000)));
            crash(&cluster, "writer").inspect_err(|_| is_over.store(true, SeqCst))
        })?;
        check_big(port)?;
    }
    ledger.finish()?;
    let last = take_id(&mut connect(port)?, &highest)?;
    ensure!(
        last.is_none() && reused.load(SeqCst) == 0,
        "an id was used twice: {last:?}, {reused:?}"
    );
    println!("{interrupted:?} of {kills} kills have interrupted DDL");
    let log = std::fs::read_to_string(cluster.data_dir().join("log/writer.log"))?;
    ensure!(!log.contains("exited unexpectedly"), "{log}");
    verify(&cluster)
}

/// A commit that the binary log does not have is durable only once its redo is, whatever the procedure runs after it.
fn check_hidden_commit(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &[], &[])? else { return Ok(()) };
    let mut root = connect(cluster.writer_port())?;
    root.query(
        "CREATE DATABASE d; CREATE TABLE d.t (id INT PRIMARY KEY);
         CREATE PROCEDURE d.hide(id INT) BEGIN SET sql_log_bin = 0; INSERT INTO d.t VALUES (id); SET sql_log_bin = 1;
         PREPARE plain FROM 'SELECT 1 INTO @one'; EXECUTE plain; END; CALL d.hide(1)",
    )?;
    let signal_three =
        |name| ["a1", "b1", "c1"].iter().try_for_each(|node| cluster.kill(node, name));
    signal_three("STOP")?;
    let calling = std::thread::spawn(move || root.query("CALL d.hide(2)").is_ok());
    std::thread::sleep(Duration::from_secs(1));
    let has_answered = calling.is_finished();
    signal_three("CONT")?;
    let has_succeeded = calling.join().expect("no panic");
    ensure!(!(has_answered && has_succeeded), "a commit was acknowledged with three copies");
    Ok(())
}

on_both_series!(a_procedure_waits_for_its_unlogged_commit, check_hidden_commit);
on_both_series!(kills_in_large_ddl_lose_nothing_and_reuse_no_id, check_kills);
