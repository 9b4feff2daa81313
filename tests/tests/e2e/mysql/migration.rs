//! A stock MariaDB 10.11 moves in, is upgraded to 11.8, and moves out again.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use tests::Cluster;
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary, wait_for_exit};

use super::harness::{Ledger, connect, eventually, login, up, value, verify};
use super::tools::{Stock, contents, server};
use super::writer::check_dumps_and_inbound_replication;

fn expect_refusal(cluster: &Cluster, arguments: &[&str], reason: &str) -> Result<()> {
    let output = cluster.try_sixfold(arguments)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && said.contains(reason), "{arguments:?}: {said}");
    Ok(())
}

/// It runs in every session of an account that is no administrator, so in the import's and not in the test's.
const HOSTILE_SESSIONS: &str = "SET GLOBAL init_connect = 'SET NAMES latin1, sql_select_limit = 1, max_join_size = 1000, \
    sql_mode = ORACLE, sql_quote_show_create = 0, completion_type = 2, autocommit = 0, tmp_disk_table_size = 1024, \
    system_versioning_asof = \"2020-01-01\"'";

fn import(cluster: &Cluster, stock: &Stock) -> Result<()> {
    let mut source = connect(stock.port)?;
    source.query(
        "CREATE USER mover IDENTIFIED BY 'p@ss'; USE d; CREATE SEQUENCE s; DO NEXTVAL(s);
         CREATE TABLE history (id INT PRIMARY KEY, b BLOB) WITH SYSTEM VERSIONING;
         INSERT INTO history VALUES (1, x'00ff0d0a'); UPDATE history SET id = 2;
         CREATE TABLE `odd; ``name` (f FLOAT, d DOUBLE, n DECIMAL(40, 9), b BIT(9), e ENUM('2', '1'), s SET('a', 'é'), y YEAR,
           l TINYTEXT CHARSET latin1, w CHAR(4) CHARSET utf16, v VARCHAR(9), j JSON, g POINT, u UUID, i INET6, a TIMESTAMP(3),
           t TIME, c TEXT COMPRESSED, k DOUBLE AS (f * 2) STORED, h INT INVISIBLE DEFAULT (RAND() * 1000));
         INSERT INTO `odd; ``name` VALUES (1234567, PI(), -1.5, 257, '1', 'a,é', 0, 'é\t\\0', '😀', 'NULL', '[1]', POINT(1, 2),
           UUID(), '1:2:3:4:5:6:7:88', NOW(3), '-100:00', '0x41', DEFAULT);
         INSERT INTO `odd; ``name` (v, l) VALUES ('', '');
         CREATE TABLE days (d DATE); SET STATEMENT sql_mode = ALLOW_INVALID_DATES FOR INSERT INTO days VALUES ('2020-02-31');
         CREATE EVENT early ON SCHEDULE EVERY 1 DAY DISABLE DO DO 0;
         CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n; CREATE VIEW v AS SELECT twice(id) FROM t;
         CREATE TRIGGER noted AFTER INSERT ON packed FOR EACH ROW INSERT INTO later VALUES (NEW.id)",
    )?;
    let url = format!("mysql://mover:p%40ss@localhost:{}", stock.port);
    let step = |flag| ["import", "--from", &url, "--replace", flag];
    expect_refusal(cluster, &step("--check"), "GRANT SELECT, SHOW VIEW")?;
    source.query(
        "GRANT SELECT, SHOW VIEW, EXECUTE, TRIGGER, EVENT, LOCK TABLES, RELOAD, PROCESS, REPLICATION SLAVE, BINLOG MONITOR, \
         SLAVE MONITOR ON *.* TO mover",
    )?;
    expect_refusal(cluster, &step("--check"), "binlog_format = ROW")?;
    source.query(
        "SET GLOBAL binlog_format = ROW; CREATE TABLE grouped (g INT, id INT AUTO_INCREMENT, KEY (g, id)) ENGINE=MyISAM;
         CREATE VIEW broken AS SELECT * FROM grouped",
    )?;
    expect_refusal(cluster, &step("--check"), "`d`.`grouped`")?;
    source.query(
        "DROP TABLE grouped; CREATE TABLE parts (id INT) ENGINE=MyISAM PARTITION BY HASH (id)",
    )?;
    expect_refusal(cluster, &step("--check"), "`d`.`parts`")?;
    source.query("DROP TABLE parts")?;
    expect_refusal(cluster, &step("--check"), "d.broken")?;
    source.query("DROP VIEW broken; SET GLOBAL init_connect = 'SET sql_select_limit = 0'")?;
    expect_refusal(cluster, &step("--check"), "no replica can follow")?;
    source.query(HOSTILE_SESSIONS)?;
    source.query("BEGIN; INSERT INTO history VALUES (9, '')")?;
    expect_refusal(cluster, &step("--cutover"), "still being written to")?;

    // It resumes the copy that the failed cutover has made.
    let mut command = Command::new(sixfold_binary());
    let mut follower = command
        .args(step("--json"))
        .arg("--dir")
        .arg(cluster.data_dir())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut finish = || {
        source.query(
            "COMMIT; CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DO 0; INSERT INTO packed VALUES (5)",
        )?;
        let mut ledger = Ledger::start(stock.port, 1)?;
        let dumps = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'mover' AND command = 'Binlog Dump'";
        ledger.progress(10)?;
        eventually(|| {
            (value(&mut source, dumps)? == "1").then_some(()).context("nothing follows")
        })?;
        ledger.finish()?;
        let said = cluster.sixfold(&step("--cutover"))?;
        ensure!(said.contains("let root in without a password.\nready: mysql://root@"), "{said}");
        wait_for_exit(&mut follower, PATIENCE)
    };
    let status = finish().inspect_err(|_| drop(follower.kill()))?;
    ensure!(
        status.success()
            && String::from_utf8(follower.wait_with_output()?.stdout)?.contains("taken_over")
    );

    let mut root = connect(cluster.writer_port())?;
    // A checksum depends on the engine.
    source.query("ALTER TABLE t ENGINE=InnoDB; ALTER TABLE later ENGINE=InnoDB")?;
    let (ours, theirs) = (contents(&mut root)?, contents(&mut source)?);
    ensure!(ours == theirs, "{ours:?}\n{theirs:?}");
    let accounts = "SELECT User, Host FROM mysql.global_priv ORDER BY 1, 2";
    ensure!(root.query(accounts)? == source.query(accounts)?);
    ensure!(value(&mut login(cluster.writer_port(), "ann", "pw")?, "SELECT * FROM d.v")? == "2");
    ensure!(root.query("SHOW ALL SLAVES STATUS")?.rows.is_empty(), "it still knows its source");
    expect_refusal(cluster, &step("--cutover"), "was already imported")?;
    ensure!(!cluster.sixfold(&["volume", "list"])?.contains("loading"));
    Ok(())
}

fn wait_for_series(cluster: &Cluster, series: &str) -> Result<()> {
    eventually(|| {
        let found = value(
            &mut login(cluster.reader_port(), "root", "")?,
            "SELECT IF(@@read_only, VERSION(), '')",
        )?;
        found.starts_with(series).then_some(()).with_context(|| format!("no replica runs {series}"))
    })
}

#[test]
fn a_server_is_imported_upgraded_and_exported() -> Result<()> {
    let Some(newer) = server("11.8") else { return Ok(()) };
    let Some(cluster) = up(&["--replicas", "1"], &[])? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    open_to_everyone(dir.path())?;
    let stock = Stock::create(&dir.path().join("source"))?;
    check_dumps_and_inbound_replication(&cluster, &stock)?;
    import(&cluster, &stock)?;

    let rows = "CHECKSUM TABLE bank.transfers, bank.accounts, d.packed";
    let before = connect(cluster.writer_port())?.query(rows)?;
    expect_refusal(&cluster, &["volume", "upgrade", "main", "--to", "18"], "10.11 or 11.8")?;
    let upgraded = cluster.sixfold(&["volume", "upgrade", "main", "--to", "11.8", "--json"])?;
    for warning in ["innodb_snapshot_isolation", "error 1020", "table `d`.`history` ("] {
        ensure!(upgraded.contains(warning), "{upgraded}");
    }
    ensure!(upgraded.matches("is rebuilt").count() == 1, "{upgraded}");
    wait_for_series(&cluster, "11.8")?;
    let mut root = connect(cluster.writer_port())?;
    ensure!(root.query(rows)? == before);
    root.query("SELECT Options FROM mysql.servers")
        .context("the system tables are not upgraded")?;
    verify(&cluster)?;

    let exported = dir.path().join("exported");
    root.query("BEGIN; DELETE FROM bank.transfers")?;
    connect(cluster.writer_port())?.query("INSERT INTO d.t VALUES (2)")?;
    cluster.sixfold(&["export", "--to", &exported.to_string_lossy()])?;
    root.query("ROLLBACK; INSERT INTO d.t VALUES (3)")?;
    let outside = Stock::start(&newer, &exported)?;
    let mut session = connect(outside.port)?;
    let follow = format!(
        "master_host = '127.0.0.1', master_port = {}, master_user = 'root'",
        cluster.writer_port()
    );
    session.query(&format!(
        "CHANGE MASTER TO {follow}, master_ssl = 0, master_ssl_verify_server_cert = 0; START SLAVE"
    ))?;
    let expected = contents(&mut root)?;
    eventually(|| {
        (contents(&mut session)? == expected).then_some(()).context("the export differs")
    })?;

    cluster.sixfold(&["volume", "rewind", "main", "--undo"])?;
    wait_for_series(&cluster, "10.11")
}
