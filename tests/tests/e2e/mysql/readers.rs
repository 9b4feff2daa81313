//! What a replica's sessions are told, when they are closed, and what a move keeps.

use anyhow::{Context as _, Result, ensure};
use tests::Cluster;

use super::harness::{Session, connect, eventually, login, ready, refusal, up, value};
use super::tools::{client, output, server};

pub(super) const OWN_ROW: &str = "SELECT CONCAT(is_current, ' ', replica_lag_in_milliseconds > 0) \
    FROM information_schema.replica_host_status WHERE server_id = @@aurora_server_id";

fn wait_for(port: u16, sql: &str, expected: &str) -> Result<()> {
    eventually(|| {
        let found = value(&mut login(port, "root", "")?, sql)?;
        ensure!(found == expected, "{sql} gives {found}");
        Ok(())
    })
}

/// The replica's last line with these words.
fn logged(cluster: &Cluster, words: &str) -> Result<String> {
    let log = std::fs::read_to_string(cluster.data_dir().join("log/replica-1.log"))?;
    let line = log.lines().rfind(|line| line.contains(words)).map(str::to_owned);
    line.with_context(|| format!("no `{words}` in\n{log}"))
}

/// A position of the replica's own binary log would be that of its pin.
fn check_positions(root: &mut Session, replica: u16, series: &str) -> Result<()> {
    let (mut session, position) = (connect(replica)?, value(root, "SELECT @@gtid_binlog_pos")?);
    session.query(&format!("DO MASTER_GTID_WAIT('{position}')"))?;
    let positions = "SELECT CONCAT_WS('/', @@log_bin + 0, @@gtid_binlog_pos, @@gtid_slave_pos, @@gtid_current_pos)";
    let found = value(&mut session, positions)?;
    ensure!(found == format!("0//{position}/{position}"), "{found}");
    for sql in ["SHOW MASTER STATUS", "SHOW BINARY LOGS"] {
        ensure!(refusal(&mut session, sql)?.contains("writer endpoint"), "{sql}");
    }
    let dump = |options: &[&str]| {
        output(client("mariadb-dump", replica).args(options).args(["app", "jobs"]))
    };
    dump(&["--single-transaction"])?;
    let said = dump(&["--single-transaction", "--master-data", "--gtid"])
        .err()
        .context("a dump has a position")?;
    ensure!(said.to_string().contains("writer endpoint"), "{said}");
    // That of 10.11 does not talk to a later server.
    let reader = server(series).context("no server")?.with_file_name("../bin/mariadb-binlog");
    let read = output(
        client(&reader.to_string_lossy(), replica)
            .args(["--read-from-remote-server", "binlog.000001"]),
    );
    ensure!(read.is_err_and(|error| error.to_string().contains("REPLICATION SLAVE")));
    Ok(())
}

fn check_stopped_server(root: &mut Session, replica: u16) -> Result<()> {
    let session = |sql: &str| {
        let mut session = connect(replica)?;
        anyhow::Ok(session.query(sql).map(|_| session)?)
    };
    let count = "SELECT COUNT(*) FROM app.jobs";
    let committed =
        "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY; SET autocommit = 0";
    let (mut poller, mut idle) = (session(&format!("{committed}; {count}"))?, session("BEGIN")?);
    let mut snapshot = session("START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
    let mut waiter = connect(replica)?;
    root.query("ALTER TABLE other ADD created TIMESTAMP DEFAULT CURRENT_TIMESTAMP; INSERT INTO jobs VALUES (2)")?;
    let wait = format!("SELECT MASTER_GTID_WAIT('{}')", value(root, "SELECT @@gtid_binlog_pos")?);
    let waited = waiter.query(&wait);
    let is_ended = |error: &mywire::Error| match error {
        mywire::Error::Io(error) => error.kind() != std::io::ErrorKind::WouldBlock,
        other => other.code() == Some(1317),
    };
    ensure!(waited.as_ref().is_err_and(is_ended), "the wait gave {waited:?}");
    wait_for(replica, count, "2")?;
    eventually(|| poller.query(count).err().context("a session without a snapshot stays"))?;

    ensure!(value(&mut snapshot, count)? == "1");
    eventually(|| {
        let others = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'root'";
        (value(&mut snapshot, others)? == "1").then_some(()).context("other sessions stay")
    })?;
    ensure!(idle.query(count).is_err(), "a transaction takes its snapshot from old rows");
    let status = snapshot.query("SHOW SLAVE STATUS")?;
    ensure!(
        status.get("Seconds_Behind_Master").is_none()
            && status.get("Slave_IO_Running") == Some("No"),
        "{status:?}"
    );
    ensure!(value(&mut snapshot, OWN_ROW)? == "0 1");
    Ok(())
}

/// `CREATE EVENT` makes the replica move while its server follows.
fn check_carried_cache(cluster: &Cluster, root: &mut Session, replica: u16) -> Result<()> {
    let sum = "SELECT SUM(CRC32(v)) FROM app.wide";
    let mut pooled = connect(replica)?;
    let old = value(&mut pooled, &format!("{sum}; SELECT @@server_id"))?;
    root.query("UPDATE wide SET v = 'changed' WHERE id % 500 = 0; CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DO 0")?;
    eventually(|| {
        pooled.query("DO 0")?;
        (value(&mut connect(replica)?, "SELECT @@server_id")? != old)
            .then_some(())
            .context("no move")
    })?;
    eventually(|| {
        let line = logged(cluster, "predecessor's cache")?;
        let reused =
            line.split("reused=").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
        (reused > Some(150)).then_some(()).context(line)
    })?;
    eventually(|| {
        let file = format!("{}app/wide.ibd", value(&mut connect(replica)?, "SELECT @@datadir")?);
        let cached = std::os::unix::fs::MetadataExt::blocks(&std::fs::metadata(file)?) * 512;
        ensure!(cached > 3 << 20, "{cached} bytes are cached before the first read");
        Ok(())
    })?;
    wait_for(replica, "SELECT COUNT(*) FROM mysql.event", "1")?;
    ensure!(value(&mut connect(replica)?, sum)? == value(root, sum)?);
    Ok(())
}

/// Only the daemon's own login can make a replica differ.
fn check_background_comparison(cluster: &Cluster, root: &mut Session, replica: u16) -> Result<()> {
    // A move for another reason would undo the damage, so it is repeated until it is found.
    eventually(|| {
        logged(cluster, "table `app`.`wide` differs from the writer's").or_else(|not_yet| {
            let data = value(&mut connect(replica)?, "SELECT @@datadir")?;
            let login = format!("--defaults-file={data}../run/client.cnf");
            let damage = "UPDATE app.wide SET v = 'wrong' WHERE id = 7000";
            output(std::process::Command::new("mariadb").args([&login, "-e", damage]))?;
            root.query("UPDATE wide SET v = UUID() WHERE id = 1")?;
            Err(not_yet)
        })
    })?;
    wait_for(replica, "SELECT v FROM app.wide WHERE id = 7000", "changed")?;
    let control = registry::Client::new(&cluster.control_address()?);
    eventually(|| {
        let report = control.replicas()?.pop().context("no report")?.report;
        ensure!(report.hold.is_some_and(|hold| hold.limit_seconds == 7200 && hold.node.is_some()));
        report.difference.filter(|found| found.table == "`app`.`wide`").context("no difference")
    })?;
    Ok(())
}

pub(super) fn check(series: &str) -> Result<()> {
    let options = [
        "--replicas=1",
        "--set=sixfold.replica_compare_interval=100ms",
        "--set=sixfold.replica_hold_time=2h",
        "--engine-version",
        series,
    ];
    let Some(cluster) = up(&options, &[])? else { return Ok(()) };
    let (replica, mut root) =
        (ready(&cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE app; USE app; CREATE TABLE other (id INT PRIMARY KEY); CREATE TABLE jobs LIKE other;
         CREATE TABLE wide (id INT PRIMARY KEY, v TEXT) SELECT seq AS id, REPEAT(MD5(seq), 12) AS v FROM seq_1_to_8000;
         INSERT INTO jobs VALUES (1)",
    )?;
    wait_for(replica, "SELECT COUNT(*) FROM app.jobs", "1")?;
    check_positions(&mut root, replica, series)?;
    check_stopped_server(&mut root, replica)?;
    check_carried_cache(&cluster, &mut root, replica)?;
    check_background_comparison(&cluster, &mut root, replica)
}

#[test]
fn a_reader_is_told_its_own_position_and_never_stays_on_old_rows() -> Result<()> {
    check("10.11")
}
