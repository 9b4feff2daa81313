//! Replicas take no writes, and move to a new pin without interrupting transactions.

use anyhow::{Context as _, Result, ensure};
use tests::Cluster;

use super::harness::{Session, connect, eventually, login, ready, refusal, up, value, verify};
use super::tools::{contents, output};

fn wait_until_equal(root: &mut Session, replica: u16) -> Result<()> {
    let expected = contents(root)?;
    eventually(|| {
        let found = contents(&mut login(replica, "root", "")?)?;
        ensure!(found == expected, "the replica has {found:?}, and the writer {expected:?}");
        Ok(())
    })
}

fn check_read_only(root: &mut Session, replica: u16) -> Result<()> {
    root.query(
        "CREATE PROCEDURE p() DROP TABLE t; CREATE SEQUENCE s; CREATE ROLE boss; GRANT ALL ON *.* TO boss;
         CREATE FUNCTION f() RETURNS INT BEGIN DELETE FROM t; RETURN 1; END; CREATE USER ann@localhost; GRANT ALL ON *.* TO ann@localhost",
    )?;
    ensure!(
        refusal(&mut eventually(|| login(replica, "ann", ""))?, "DELETE FROM a.t")?
            .contains("--read-only")
    );
    let mut session = connect(replica)?;
    session.query("USE a; CREATE TEMPORARY TABLE own SELECT * FROM t; DELETE FROM own; FLUSH TABLES; ANALYZE TABLE own")?;
    for sql in [
        "CALL p()",
        "SELECT f()",
        "SELECT NEXTVAL(s)",
        "SET ROLE boss; DROP DATABASE a",
        "SET sql_log_bin = 0; EXECUTE IMMEDIATE 'TRUNCATE t'",
        "SET PASSWORD = PASSWORD('x')",
        "CREATE USER bob",
        "DROP FUNCTION f",
        "STOP SLAVE",
        "BINLOG ''",
        "SHUTDOWN",
        "SET GLOBAL read_only = 0",
        "SET GLOBAL event_scheduler = ON",
        "SET GLOBAL innodb_default_row_format = compact",
        "SET GLOBAL slave_run_triggers_for_rbr = ENFORCE",
    ] {
        let said = refusal(&mut session, sql)?;
        ensure!(said.replace('-', " ").contains("read only"), "{sql}: {said}");
    }
    Ok(())
}

fn check_drain(root: &mut Session, replica: u16) -> Result<()> {
    let (mut reading, mut free) = (connect(replica)?, connect(replica)?);
    let before = reading.query("SET GLOBAL long_query_time = 1.5, GLOBAL sql_mode = 'ANSI_QUOTES'; BEGIN; SELECT * FROM a.t")?;
    root.query("ALTER TABLE t ADD token CHAR(36) DEFAULT UUID()")?;
    wait_until_equal(root, replica)?;
    ensure!(
        value(
            &mut connect(replica)?,
            "SELECT @@long_query_time = 1.5 AND @@sql_mode = 'ANSI_QUOTES'"
        )? == "1"
    );
    eventually(|| free.query("DO 0").err().context("a session stays on old data"))?;
    ensure!(reading.query("SELECT * FROM a.t")? == before, "the transaction was disturbed");
    let old = value(&mut reading, "COMMIT; SELECT @@datadir")?;
    eventually(|| {
        (!std::path::Path::new(&old).exists()).then_some(()).context("the old server remains")
    })?;

    // Replay cannot get past this lock.
    let mut blocker = connect(replica)?;
    blocker.query("LOCK TABLES a.t READ")?;
    root.query("INSERT INTO t (id) VALUES (3)")?;
    wait_until_equal(root, replica)?;
    ensure!(value(&mut blocker, "SELECT COUNT(*) FROM a.t")? == "2");
    Ok(())
}

fn check_sampled_lock(cluster: &Cluster, root: &mut Session) -> Result<()> {
    let holder = value(root, "BEGIN; DELETE FROM t; SELECT CONNECTION_ID()")?;
    let mut waiter = connect(cluster.writer_port())?;
    let waiting = std::thread::spawn(move || {
        waiter.query("SELECT * FROM a.t WHERE id = 1 FOR UPDATE").is_ok()
    });
    let report = crate::insight::wait_for_sample(
        cluster,
        "writer",
        "SELECT * FROM a.t WHERE id = ? FOR UPDATE",
        "Lock:row",
    )?;
    ensure!(report["locks"][0]["holder"]["id"] == holder.parse::<u64>()?, "{}", report["locks"]);
    root.query("ROLLBACK")?;
    ensure!(waiting.join().is_ok_and(|has_rows| has_rows));
    Ok(())
}

/// The statements wait for a lock until they have been sampled.
fn check_sampled_literals(cluster: &Cluster, root: &mut Session) -> Result<()> {
    // In GBK, the last byte of the first string's UTF-8 and the backslash are one character.
    let cases = [
        ("SET sql_mode = 'NO_BACKSLASH_ESCAPES'", r"'C:\', 'secret' AS plain", "? AS plain"),
        ("SET sql_mode = 'ANSI_QUOTES'", r#"1 AS "a\", '"secret' AS ansi"#, "? AS ? AS ansi"),
        ("SET NAMES gbk", r"'中\', 'secret' AS wide", "? AS wide"),
        ("DO 0", "/*!50001 '*/ secret' */ AS runs", "? AS runs"),
        ("DO 0", "/*!99999 /* a */ secret */ 1", "?"),
        ("DO 0", r"'a\', ' secret -- '", ""),
    ];
    root.query("DO GET_LOCK('a', 0)")?;
    let (mut sessions, mut texts) = (Vec::new(), Vec::new());
    for (setting, values, kept) in cases {
        let mut session = connect(cluster.writer_port())?;
        session.query(setting)?;
        let statement = format!("SELECT GET_LOCK('a', 600), {values}");
        sessions.push(std::thread::spawn(move || session.query(&statement).map(drop)));
        let known = format!("SELECT GET_LOCK(?), {kept}");
        texts.push(if kept.is_empty() { crate::insight::UNREADABLE.to_owned() } else { known });
    }
    let texts = Vec::from_iter(texts.iter().map(String::as_str));
    crate::insight::check_no_literals(cluster, "Lock:user", &texts)?;
    root.query("DO RELEASE_LOCK('a')")?;
    sessions.into_iter().try_for_each(|session| Ok(session.join().ok().context("a panic")??))
}

/// Only the daemon's own login can make a replica differ.
fn check_comparison(cluster: &Cluster, replica: u16) -> Result<()> {
    verify(cluster)?;
    let options = format!(
        "--defaults-file={}../run/client.cnf",
        value(&mut connect(replica)?, "SELECT @@datadir")?
    );
    output(std::process::Command::new("mariadb").args([
        &options,
        "-e",
        "DELETE FROM a.t LIMIT 1; ALTER TABLE a.c CHARSET latin1",
    ]))?;
    let compared = cluster.try_sixfold(&["verify-volume"])?;
    let said = String::from_utf8_lossy(&compared.stdout);
    ensure!(
        compared.status.code() == Some(1)
            && ["t", "c"]
                .iter()
                .all(|table| said.contains(&format!("`a`.`{table}` on replica local-2"))),
        "{said}"
    );
    Ok(())
}

pub(super) fn check(options: &[&str]) -> Result<()> {
    let Some(cluster) = up(
        &[
            &[
                "--replicas=1",
                "--set=replicate_ignore_db=a",
                "--set=sixfold.replica_compare_interval=0",
            ],
            options,
        ]
        .concat(),
        &[],
    )?
    else {
        return Ok(());
    };
    let (replica, mut root) =
        (ready(&cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    let identity = "SELECT CONCAT_WS(' ', @@aurora_server_id, @@innodb_read_only + 0, GROUP_CONCAT(server_id ORDER BY \
                    session_id <> 'MASTER_SESSION_ID')) FROM information_schema.replica_host_status \
                    WHERE ABS(TIMESTAMPDIFF(SECOND, last_update_timestamp, NOW())) < 300 AND @@aurora_version <> ''";
    ensure!(
        value(&mut root, &format!("SET time_zone = '+05:00'; {identity}"))?
            == "writer 0 writer,replica-1"
    );
    ensure!(value(&mut connect(replica)?, identity)? == "replica-1 1 writer,replica-1");
    ensure!(cluster.writer()?["pid"].is_u64(), "status lacks the server's process");
    root.query("CREATE DATABASE a; USE a; CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)")?;
    check_sampled_lock(&cluster, &mut root)?;
    check_sampled_literals(&cluster, &mut root)?;
    refusal(&mut root, "RENAME TABLE mysql.help_topic TO a.help")?;
    check_read_only(&mut root, replica)?;
    check_drain(&mut root, replica)?;
    for sql in [
        "RESET MASTER; INSERT INTO t (id) VALUES (4)",
        "SET sql_log_bin = 0; LOCK TABLES t WRITE; DELETE FROM t WHERE id = 1; UNLOCK TABLES; SET sql_log_bin = 1",
        "CREATE TABLE c SELECT TIME'10:00' AS t; SET old_mode = ZERO_DATE_TIME_CAST, sql_mode = ''; \
         ALTER TABLE c MODIFY t DATETIME; SET old_mode = DEFAULT",
        "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DO 0",
        "CREATE TABLE v (id INT, b BIGINT UNSIGNED AS ROW START, e BIGINT UNSIGNED AS ROW END, PERIOD FOR SYSTEM_TIME (b, e)) \
         WITH SYSTEM VERSIONING; INSERT INTO v (id) VALUES (1)",
        "SET binlog_row_image = MINIMAL; INSERT INTO t (id) VALUES (5)",
    ] {
        root.query(sql)?;
        wait_until_equal(&mut root, replica).context(sql)?;
    }
    check_comparison(&cluster, replica)
}

#[test]
fn a_replica_takes_no_write_and_moves_where_replay_would_differ() -> Result<()> {
    check(&[])
}
