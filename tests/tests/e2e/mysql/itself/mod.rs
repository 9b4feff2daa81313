//! MySQL itself on a volume. `make test` runs one journey on 8.4, and the suite runs everything on both series.

#[cfg(feature = "suites")]
mod clusters;
#[cfg(feature = "suites")]
mod crashes;
#[cfg(feature = "suites")]
mod differential;
#[cfg(feature = "suites")]
mod readers;
#[cfg(feature = "suites")]
mod rebuilds;

use anyhow::{Result, ensure};
use tests::Cluster;

use super::harness::{
    EVICT, Ledger, Session, connect, crash, eventually, login, numbers, options, ready, refusal,
    value, verify,
};

const SMALL: [&str; 3] =
    ["--set=innodb_buffer_pool_size=8M", "--set=innodb_redo_log_capacity=16M", "--group-size=64MB"];

/// A cluster whose server has little memory and a short log; `None` if the series is not installed.
fn up(series: &str, arguments: &[&str], environment: &[(&str, &str)]) -> Result<Option<Cluster>> {
    let options =
        options(&[&["--engine-version", series], &SMALL[..], arguments].concat(), environment);
    tests::installed::mysql(series).then(|| Cluster::up(options)).transpose()
}

/// Declares a module with a test of this function for each series.
#[cfg(feature = "suites")]
macro_rules! on_both_series {
    ($name:ident, $check:path) => {
        mod $name {
            use super::*;

            #[test]
            fn on_8_4() -> Result<()> {
                $check("8.4")
            }

            #[test]
            fn on_9_7() -> Result<()> {
                $check("9.7")
            }
        }
    };
}
#[cfg(feature = "suites")]
use on_both_series;

fn check_refusals(root: &mut Session) -> Result<()> {
    for (sql, named) in [
        ("SET GLOBAL innodb_flush_log_at_trx_commit = 2", "innodb_flush_log_at_trx_commit"),
        ("SET binlog_format = STATEMENT", "binlog_format"),
        ("SET PERSIST max_connections = 7", "SET PERSIST is not supported"),
        ("ALTER INSTANCE DISABLE INNODB REDO_LOG", "redo log"),
        ("CREATE TABLE z (id INT) ROW_FORMAT=COMPRESSED", "ROW_FORMAT=COMPRESSED"),
        ("ALTER TABLE t KEY_BLOCK_SIZE=4", "KEY_BLOCK_SIZE"),
        ("CREATE TABLE z (id INT) COMPRESSION='zlib'", "COMPRESSION"),
        ("CREATE TABLE z (id INT) DATA DIRECTORY='/srv'", "DATA DIRECTORY"),
        ("CREATE TABLE z (id INT) ENGINE=MyISAM", "MyISAM"),
        ("CREATE TABLE z (id INT) ENGINE=MEMORY", "use ENGINE=InnoDB"),
        ("ALTER TABLE audit ENGINE=MEMORY", "use ENGINE=InnoDB"),
        ("ALTER TABLE t DISCARD TABLESPACE", "tablespace is not supported"),
        ("PREPARE p FROM 'FLUSH TABLES t FOR EXPORT'; EXECUTE p", "FOR EXPORT is not supported"),
        ("ALTER INSTANCE DISABLE INNODB `redo_log`", "redo log"),
        ("ALTER TABLE t COMPRESSION 'lz4'", "COMPRESSION"),
        ("CREATE DATABASE z DEFAULT ENCRYPTION = 'y'", "InnoDB's encryption"),
        ("CREATE TABLE z (id INT) ENCRYPTION='Y'", "InnoDB's encryption"),
        ("SET default_table_encryption = ON", "default_table_encryption"),
        ("CREATE TABLE mysql.general_log_z (id INT) ENGINE=MEMORY", "use ENGINE=InnoDB"),
        ("RESTART", "RESTART is not supported"),
    ] {
        let said = refusal(root, sql)?;
        ensure!(said.contains(named), "{sql}: {said}");
    }
    let data = value(root, "SELECT @@datadir")?;
    for path in [format!("{data}#innodb_temp/z.ibu"), format!("{data}../tmp/z.ibu")] {
        refusal(root, &format!("CREATE UNDO TABLESPACE z ADD DATAFILE '{path}'"))?;
    }
    root.query("CREATE TABLE plain (encryption CHAR CHECK (encryption = 'Y')) ENCRYPTION 'N' COMPRESSION 'None'")?;
    ensure!(root.query("SHOW TABLES LIKE 'z'")?.rows.is_empty(), "a refused table exists");
    root.query(
        "CREATE TEMPORARY TABLE scratch (id INT) ENGINE=MEMORY; DROP TEMPORARY TABLE scratch",
    )?;
    Ok(())
}

/// Every page that the server writes is compared with storage and every read is fetched.
fn lose_the_cache_and_fail_over(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &[], EVICT)? else { return Ok(()) };
    let mut root = connect(cluster.writer_port())?;
    ensure!(value(&mut root, "SELECT VERSION()")?.starts_with(series));
    // An undo tablespace is announced by nothing but its redo, and the new index has none.
    root.query(&format!(
        "CREATE DATABASE app; USE app; CREATE USER app IDENTIFIED BY 'se''cret'; GRANT ALL ON app.* TO app;
         CREATE UNDO TABLESPACE more ADD DATAFILE 'more.ibu';
         CREATE TABLE t (id INT PRIMARY KEY, v TEXT); CREATE TABLE audit (id INT AUTO_INCREMENT PRIMARY KEY);
         CREATE TRIGGER noted AFTER INSERT ON t FOR EACH ROW INSERT INTO audit VALUES ();
         INSERT INTO t SELECT seq, REPEAT(SHA2(seq, 256), 100) FROM {};
         ALTER TABLE t ADD KEY prefix (v(700)); DELETE FROM audit",
        numbers(1500)
    ))?;
    root.query("FLUSH TABLES t WITH READ LOCK; UNLOCK TABLES")?;
    check_refusals(&mut root)?;
    verify(&cluster)?;

    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    ledger.progress(10)?;
    crash(&cluster, "writer")?;
    ledger.progress(10)?;

    cluster.sixfold(&["replica", "add"])?;
    let replica = ready(&cluster, "replica-1", "replica")?;
    ledger.progress(10)?;
    ledger.wait_until_visible(cluster.reader_port())?;
    eventually(|| {
        let said = refusal(&mut login(replica, "root", "")?, "DELETE FROM app.t")?;
        ensure!(said.contains("read-only"), "{said}");
        Ok(())
    })?;

    cluster.kill("writer", "KILL")?;
    ready(&cluster, "replica-1", "writer")?;
    ledger.progress(10)?;
    ledger.finish()?;
    let stream = std::net::TcpStream::connect(("127.0.0.1", cluster.writer_port()))?;
    let wrong = Session::login(stream, "app", "");
    ensure!(wrong.is_err_and(|error| error.code() == Some(1045)), "a password is not asked for");
    let mut root = connect(cluster.writer_port())?;
    ensure!(
        value(&mut root, "USE app; INSERT INTO t VALUES (0, ''); SELECT id > 1500 FROM audit")?
            == "1"
    );
    let intact =
        "SELECT SUM(v = REPEAT(SHA2(id, 256), 100)) FROM t FORCE INDEX (prefix) WHERE v > ''";
    ensure!(value(&mut root, intact)? == "1500");
    verify(&cluster)
}

#[test]
fn mysql_keeps_everything_through_a_lost_cache_and_a_failover() -> Result<()> {
    lose_the_cache_and_fail_over("8.4")
}

#[cfg(feature = "suites")]
#[test]
fn mysql_9_keeps_everything_through_a_lost_cache_and_a_failover() -> Result<()> {
    lose_the_cache_and_fail_over("9.7")
}
