//! No SQL stops the writer or keeps its volume from opening, and standard tools work.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use tests::Cluster;

use super::harness::{Session, connect, crash, eventually, login, refusal, up, value, verify};
use super::tools::{Stock, client, copy, output, server};

pub(super) fn check_table_options(root: &mut Session) -> Result<()> {
    root.query("CREATE DATABASE o; USE o; CREATE TABLE t (id INT PRIMARY KEY); SET innodb_strict_mode = 0, sql_mode = ''")?;
    for sql in [
        "CREATE TABLE z (id INT) ROW_FORMAT=COMPRESSED",
        "CREATE TABLE z (id INT) ENGINE=MyISAM KEY_BLOCK_SIZE=8",
        "CREATE TABLE z (id INT) KEY_BLOCK_SIZE=4 PARTITION BY HASH (id) PARTITIONS 2",
        "CREATE TABLE mysql.z ROW_FORMAT=COMPRESSED SELECT 1",
        "CREATE SEQUENCE z ROW_FORMAT=COMPRESSED",
        "CREATE TEMPORARY TABLE packed (id INT) ROW_FORMAT=COMPRESSED; CREATE TABLE z LIKE packed",
        "EXECUTE IMMEDIATE CONCAT('ALTER TABLE t ROW_FORMAT=COMP', 'RESSED')",
        "LOCK TABLES t WRITE; ALTER TABLE t KEY_BLOCK_SIZE=2, ALGORITHM=COPY",
    ] {
        let said = refusal(root, sql)?;
        ensure!(said.contains("ROW_FORMAT=COMPRESSED"), "{sql}: {said}");
    }
    root.query("UNLOCK TABLES; SET innodb_strict_mode = 1, sql_mode = DEFAULT")?;
    let engine = |root: &mut Session| -> Result<String> {
        let definition =
            root.query("SHOW CREATE TABLE z")?.get("Create Table").unwrap_or_default().to_owned();
        Ok(definition
            .split("ENGINE=")
            .nth(1)
            .and_then(|rest| rest.split(' ').next())
            .context("no engine")?
            .to_owned())
    };
    for sql in [
        "CREATE TABLE z (title VARCHAR(255), FULLTEXT (title)) ENGINE=MyISAM ROW_FORMAT=FIXED",
        "CREATE OR REPLACE TABLE z (id INT) ENGINE=Aria PAGE_CHECKSUM=1 TRANSACTIONAL=1",
        "SET STATEMENT default_storage_engine = MEMORY FOR CREATE OR REPLACE TABLE z SELECT 1",
        "SET enforce_storage_engine = NULL; ALTER TABLE z ENGINE=MyISAM",
    ] {
        let warnings = root.query(&format!("{sql}; SHOW WARNINGS")).context(sql)?;
        ensure!(
            format!("{warnings:?}").contains("Using storage engine InnoDB"),
            "{sql}: {warnings:?}"
        );
        ensure!(engine(root)? == "InnoDB", "{sql}");
    }
    ensure!(value(root, "SELECT @@sql_mode = @@GLOBAL.sql_mode AND @@innodb_strict_mode")? == "1");
    root.query("CREATE TEMPORARY TABLE z ENGINE=MEMORY SELECT * FROM t")?;
    ensure!(engine(root)? == "MEMORY");
    root.query("ALTER TABLE z ENGINE=MyISAM")?;
    ensure!(engine(root)? == "MyISAM");
    Ok(())
}

/// Returns the paths of files that must not outlive the cache.
fn write_foreign_files(root: &mut Session) -> Result<[PathBuf; 2]> {
    for name in ["x.frm", "x.ibd", "./ib_logfile1", "./binlog.000999", "./aria_log.00000009"] {
        let said = refusal(root, &format!("SELECT 1 INTO OUTFILE '{name}'"))?;
        ensure!(said.contains("reserved"), "{name}: {said}");
    }
    for name in ["ib_logfile1", "undo001"] {
        ensure!(refusal(root, &format!("CREATE DATABASE {name}"))?.contains("reserved"), "{name}");
    }
    refusal(root, "SET GLOBAL general_log_file = 'binlog.index', GLOBAL general_log = 1")?;
    root.query("SELECT 1 INTO OUTFILE 'export.csv'; SET GLOBAL general_log_file = 'all.log', GLOBAL general_log = 1")?;
    root.query("SET GLOBAL general_log = 0")?;
    let data = PathBuf::from(value(root, "SELECT @@datadir")?);
    let paths = ["o/export.csv", "all.log"].map(|name| data.join(name));
    ensure!(paths.iter().all(|path| path.exists()));
    Ok(paths)
}

fn check_retention(root: &mut Session) -> Result<()> {
    let set = |hours: &str| {
        format!("CALL mysql.rds_set_configuration('binlog retention hours', {hours})")
    };
    for hours in ["0", "'soon'", "1.5", "9999"] {
        ensure!(refusal(root, &set(hours))?.contains("from 1 to 2160"), "{hours}");
    }
    root.query(&format!("{}; {}", set("24"), "FLUSH BINARY LOGS;".repeat(20)))?;
    ensure!(root.query("CALL mysql.rds_show_configuration")?.get("value") == Some("24"));
    for next in [
        format!("SET GLOBAL expire_logs_days = 7; {}", set("NULL")),
        "SET GLOBAL expire_logs_days = 0".to_owned(),
    ] {
        // Longer than the pause between two purges.
        root.query("DO SLEEP(2.5)")?;
        ensure!(value(root, "SHOW BINARY LOGS")? == "binlog.000001", "purged before `{next}`");
        root.query(&next)?;
    }
    eventually(|| {
        (value(root, "SHOW BINARY LOGS")? != "binlog.000001").then_some(()).context("not purged")
    })
}

fn check_busy_pool(cluster: &Cluster) -> Result<()> {
    let sessions: Vec<_> = (0..4).map(|_| connect(cluster.writer_port())).collect::<Result<_>>()?;
    let sleep = |mut session: Session| std::thread::spawn(move || session.query("DO SLEEP(4.5)"));
    for sleeper in sessions.into_iter().map(sleep).collect::<Vec<_>>() {
        sleeper.join().expect("no panic").context("the writer was ended")?;
    }
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn no_statement_stops_the_writer_or_keeps_the_volume_from_opening() -> Result<()> {
    let Some(server) = server("11.8") else { return Ok(()) };
    let plugins =
        format!("--set=plugin_dir={}", server.with_file_name("../lib/mysql/plugin").display());
    let pool = [
        "--set=thread_handling=pool-of-threads",
        "--set=thread_pool_size=1",
        "--set=thread_pool_max_threads=4",
    ];
    let Some(cluster) = up(&[&["--engine-version=11.8", &plugins][..], &pool].concat(), &[])?
    else {
        return Ok(());
    };
    let mut root = connect(cluster.writer_port())?;
    check_table_options(&mut root)?;
    check_retention(&mut root)?;
    check_busy_pool(&cluster)?;
    let foreign = write_foreign_files(&mut root)?;
    ensure!(
        value(
            &mut root,
            "SELECT @@transaction_isolation = 'repeatable-read' COLLATE utf8mb4_0900_ai_ci"
        )? == "1"
    );
    root.query("INSTALL SONAME 'simple_password_check'; SET GLOBAL sql_mode = ORACLE, GLOBAL max_session_mem_used = 8192")?;
    verify(&cluster)?;

    root.query("RESET MASTER TO 2147483647; DROP TABLE mysql.db, mysql.tables_priv; SET sql_log_bin = 0; INSERT INTO t VALUES (7)")?;
    let last: u64 =
        value(&mut root, "SET sql_log_bin = 1; CREATE SEQUENCE s NOCACHE; SELECT NEXTVAL(s)")?
            .parse()?;
    crash(&cluster, "writer")?;
    let mut root = connect(cluster.writer_port())?;
    ensure!(value(&mut root, "SELECT id FROM o.t")? == "7");
    ensure!(
        value(&mut root, "SELECT NEXTVAL(o.s)")?.parse::<u64>()? > last,
        "a sequence repeats a value"
    );
    ensure!(
        !foreign.iter().any(|path| path.exists()),
        "a file that is not the database's is in the volume"
    );
    ensure!(refusal(&mut root, "CREATE USER weak IDENTIFIED BY 'a'")?.contains("policy"));
    root.query("GRANT SELECT ON o.t TO strong IDENTIFIED BY 'Str0ng-enough'; DROP DATABASE o")?;
    verify(&cluster)?;

    let first = value(&mut root, "SELECT @@server_id")?;
    root.query("SHUTDOWN").ok(); // the connection may end first
    eventually(|| {
        let now = value(&mut login(cluster.writer_port(), "root", "")?, "SELECT @@server_id")?;
        (now != first).then_some(()).context("no new server")
    })?;
    let log = std::fs::read_to_string(cluster.data_dir().join("log/writer.log"))?;
    ensure!(!log.contains("threads didn't exit"), "the shutdown waited for the daemon's sessions");
    Ok(())
}

/// Against the stock server that an import test has started anyway.
pub(super) fn check_dumps_and_inbound_replication(cluster: &Cluster, stock: &Stock) -> Result<()> {
    let (port, mut source) = (cluster.writer_port(), connect(stock.port)?);
    source.query("CREATE DATABASE d; CREATE TABLE d.t ENGINE=MyISAM SELECT 1 AS id; GRANT SELECT ON d.* TO ann IDENTIFIED BY 'pw'")?;
    copy(stock.port, port, &["--system=users", "--insert-ignore"])?;
    ensure!(login(port, "ann", "pw")?.query("SHOW GRANTS")?.rows.len() == 2);
    copy(stock.port, port, &["--all-databases", "--flush-privileges", "--master-data", "--gtid"])?;
    output(client("mariadb-upgrade", port).arg("--force"))?;
    let mut root = connect(port)?;
    let engine = "SELECT engine FROM information_schema.tables WHERE table_name =";
    ensure!(value(&mut root, &format!("{engine} 'global_priv'"))? == "Aria");
    let follow =
        format!("master_host = '127.0.0.1', master_port = {}, master_user = 'root'", stock.port);
    root.query(&format!(
        "SET GLOBAL innodb_strict_mode = 0; CHANGE MASTER TO {follow}; START SLAVE"
    ))?;
    source.query("CREATE TABLE d.later (id INT) ENGINE=MyISAM; CREATE TABLE d.packed (id INT) KEY_BLOCK_SIZE=8")?;
    eventually(|| {
        let status = root.query("SHOW SLAVE STATUS")?;
        ensure!(status.get("Last_SQL_Errno") == Some("4047"), "{status:?}");
        Ok(root.query("CALL mysql.rds_show_configuration")?)
    })?;
    ensure!(value(&mut root, &format!("{engine} 'later'"))? == "InnoDB");
    verify(cluster)
}
