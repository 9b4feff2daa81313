//! The MySQL edition: stock MariaDB on a volume. MySQL has its tests in `itself`.

mod damaged_files;
#[cfg(feature = "suites")]
mod differential;
#[cfg(feature = "suites")]
mod from_mysql;
#[cfg(feature = "suites")]
mod full;
mod generated;
#[cfg(feature = "suites")]
mod handoff;
pub(crate) mod harness;
#[cfg(feature = "suites")]
mod imports;
mod itself;
#[cfg(feature = "suites")]
mod migration;
#[cfg(feature = "suites")]
mod mixed;
#[cfg(feature = "suites")]
mod moves;
#[cfg(feature = "suites")]
mod no_binlog;
#[cfg(feature = "suites")]
mod readers;
#[cfg(feature = "suites")]
mod replicas;
mod service;
pub(crate) mod tools;
mod workload;
mod writer;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use harness::{Ledger, connect, crash, eventually, ready, refusal, up, value, verify};
use tests::Cluster;
use tests::cluster::PATIENCE;

/// The relay takes no plaintext, and a replica does not need it.
fn check_relay(cluster: &Cluster, replica: u16) -> Result<()> {
    let status = connect(replica)?.query("SHOW SLAVE STATUS")?;
    ensure!(status.get("Master_Log_File") == Some("volume.000001"), "{status:?}");
    let instances = registry::Client::new(&cluster.control_address()?).status()?.instances;
    let relay = &instances.first().context("no instance")?.heartbeat.relay;
    let (mut plain, mut reply) = (TcpStream::connect(relay)?, Vec::new());
    plain.set_read_timeout(Some(PATIENCE))?;
    plain.write_all(b"sixfold binlog 1")?;
    plain.read_to_end(&mut reply).ok(); // it may be reset
    let reply = String::from_utf8_lossy(&reply);
    ensure!(reply.contains("TLS") && !reply.contains("mysql_native_password"), "{reply}");
    Ok(())
}

/// Every page that the server writes is compared with storage and every read is fetched, in a log that wraps.
#[test]
fn mariadb_keeps_everything_through_a_lost_cache_and_a_failover() -> Result<()> {
    lose_the_cache_and_fail_over("10.11")
}

fn lose_the_cache_and_fail_over(series: &str) -> Result<()> {
    let Some(cluster) = up(&["--group-size", "8MB", "--engine-version", series], harness::EVICT)?
    else {
        return Ok(());
    };
    let mut root = connect(cluster.writer_port())?;
    root.query(
        "CREATE DATABASE app; USE app; CREATE USER app IDENTIFIED BY 'se''cret'; GRANT ALL ON app.* TO app;
         CREATE TABLE t (id INT PRIMARY KEY, v TEXT); CREATE TABLE audit (id INT);
         CREATE TRIGGER noted AFTER INSERT ON t FOR EACH ROW INSERT INTO audit VALUES (NEW.id);
         CREATE FUNCTION twice(n INT) RETURNS INT RETURN 2 * n;
         CREATE VIEW total AS SELECT twice(COUNT(*)) FROM audit;
         INSERT INTO t SELECT seq, REPEAT(MD5(seq), 200) FROM seq_1_to_1500",
    )?;
    for (sql, named) in [
        ("SET GLOBAL innodb_flush_log_at_trx_commit = 2", "innodb_flush_log_at_trx_commit"),
        ("SET GLOBAL innodb_log_file_size = 16777216", "innodb_log_file_size"),
        ("CREATE TABLE z (id INT) ROW_FORMAT=COMPRESSED", "ROW_FORMAT=COMPRESSED"),
        ("CREATE TABLE z (id INT) ENGINE=MERGE", "ENGINE=Merge is not supported"),
        ("CREATE TABLE z (id INT) ENCRYPTED=YES", "ENCRYPTED=YES is not supported"),
        ("ALTER TABLE audit ENCRYPTED=YES", "ENCRYPTED=YES is not supported"),
        ("CREATE TABLE z (id INT) DATA DIRECTORY='/srv'", "DATA DIRECTORY is not supported"),
        (
            "CREATE TABLE z (id INT) PARTITION BY HASH (id) (PARTITION p DATA DIRECTORY='/srv')",
            "DATA DIRECTORY is not supported",
        ),
        ("ALTER TABLE audit IMPORT TABLESPACE", "IMPORT TABLESPACE is not supported"),
        (
            "CREATE TABLE z (id INT); ALTER TABLE z DISCARD TABLESPACE; ALTER TABLE z IMPORT TABLESPACE",
            "IMPORT TABLESPACE is not supported",
        ),
    ] {
        let said = refusal(&mut root, sql)?;
        ensure!(said.contains(named), "{sql}: {said}");
    }
    root.query("DROP TABLE z")?;
    writer::check_table_options(&mut root)?;
    service::check(cluster.writer_port())?;
    verify(&cluster)?;

    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    ledger.progress(10)?;
    crash(&cluster, "writer")?;
    ledger.progress(10)?;
    // An older binary log, which is copied after the start.
    let oldest = connect(cluster.writer_port())?.query("SHOW BINLOG EVENTS LIMIT 1")?;
    ensure!(oldest.get("Event_type") == Some("Format_desc"), "{oldest:?}");

    cluster.sixfold(&["replica", "add"])?;
    let replica = ready(&cluster, "replica-1", "replica")?;
    ledger.progress(10)?;
    eventually(|| {
        let said = refusal(&mut harness::login(replica, "root", "")?, "DELETE FROM app.t")?;
        ensure!(said.contains("--read-only"), "{said}");
        Ok(())
    })?;
    ledger.wait_until_visible(replica)?;
    ledger.wait_until_visible(cluster.reader_port())?;
    check_relay(&cluster, replica)?;

    cluster.kill("writer", "KILL")?;
    ready(&cluster, "replica-1", "writer")?;
    ledger.progress(10)?;
    ledger.finish()?;
    let mut app = harness::login(cluster.writer_port(), "app", "se'cret")?;
    app.query("INSERT INTO app.t VALUES (0, '')")?;
    ensure!(value(&mut app, "SELECT * FROM app.total")? == "3002");
    ensure!(value(&mut app, "SELECT SUM(v = REPEAT(MD5(id), 200)) FROM app.t")? == "1500");
    verify(&cluster)
}
