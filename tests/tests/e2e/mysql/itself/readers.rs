//! A MySQL replica takes no writes, tells the truth about its position, and looks like one server across a move.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use tests::Cluster;

use super::{on_both_series, up};
use crate::mysql::harness::{
    Session, connect, eventually, login, numbers, ready, refusal, value, verify,
};
use crate::mysql::moves::{SLEEP, Sleeper, block_replay, column, id_of, listed, wait_for_move};
use crate::mysql::readers::OWN_ROW;
use crate::mysql::tools::{mysql_program, output};

const GTIDS: [&str; 2] = ["--replicas=1", "--set=gtid_mode=ON"];

/// A session on the replica that has all of the writer's transactions.
fn caught_up(root: &mut Session, replica: u16) -> Result<Session> {
    let wait = format!(
        "SELECT WAIT_FOR_EXECUTED_GTID_SET('{}', 1)",
        value(root, "SELECT @@gtid_executed")?
    );
    eventually(|| {
        let mut session = login(replica, "root", "")?;
        (value(&mut session, &wait)? == "0").then_some(session).context("the replica is behind")
    })
}

fn wait_for(replica: u16, sql: &str, expected: &str) -> Result<()> {
    eventually(|| {
        let found = value(&mut login(replica, "root", "")?, sql)?;
        ensure!(found == expected, "{sql} gives {found}");
        Ok(())
    })
}

fn check_identity(root: &mut Session, replica: u16) -> Result<()> {
    let identity = "SET time_zone = '+05:00'; SELECT CONCAT_WS(' ', @@aurora_server_id, @@innodb_read_only, \
        GROUP_CONCAT(server_id ORDER BY session_id <> 'MASTER_SESSION_ID')) FROM information_schema.replica_host_status \
        WHERE ABS(TIMESTAMPDIFF(SECOND, last_update_timestamp, NOW())) < 300 AND @@aurora_version <> ''";
    wait_for(replica, identity, "replica-1 1 writer,replica-1")?;
    ensure!(value(root, identity)? == "writer 0 writer,replica-1");
    Ok(())
}

fn check_read_only(cluster: &Cluster, root: &mut Session, replica: u16) -> Result<()> {
    root.query("CREATE PROCEDURE p() DROP TABLE t; CREATE FUNCTION f() RETURNS INT BEGIN DELETE FROM t; RETURN 1; END")?;
    let prepare = "XA START 'x'; INSERT INTO a.t VALUES (9); XA END 'x'; XA PREPARE 'x'";
    connect(cluster.writer_port())?.query(prepare)?;
    let mut session = caught_up(root, replica)?;
    session.query("USE a; CREATE TEMPORARY TABLE own LIKE t; INSERT INTO own VALUES (1)")?;
    for sql in [
        "CALL p()",
        "SELECT f()",
        "SET sql_log_bin = 0; PREPARE s FROM 'TRUNCATE t'; EXECUTE s",
        "SET PASSWORD = 'x'",
        "CREATE USER bob",
        "XA COMMIT 'x'",
        "XA ROLLBACK 'x'",
        "STOP REPLICA",
        "RESET BINARY LOGS AND GTIDS",
        "BINLOG ''",
        "SHUTDOWN",
        "SET gtid_next = '00000000-0000-0000-0000-000000000002:1'",
        "SET GLOBAL super_read_only = 0",
        "SET GLOBAL read_only = 0",
        "SET GLOBAL event_scheduler = ON",
        "SET GLOBAL slave_exec_mode = IDEMPOTENT",
    ] {
        let said = refusal(&mut session, sql)?;
        ensure!(said.replace('-', " ").contains("read only"), "{sql}: {said}");
    }
    // The replica logs this, and must not take the GTID of the writer's next transaction for it.
    session.query("ANALYZE TABLE own")?;
    root.query("CREATE TABLE next (id INT)")?;
    caught_up(root, replica)?.query("TABLE a.next")?;
    for sql in ["SHOW BINARY LOG STATUS", "SHOW BINARY LOGS"] {
        ensure!(refusal(&mut session, sql)?.contains("writer endpoint"), "{sql}");
    }
    let dump = session.request(b"\x12\x04\0\0\0\x01\0\x07\0\0\0binlog.000001")?;
    ensure!(format!("{dump:?}").contains("writer endpoint"), "{dump:?}");
    root.query("XA ROLLBACK 'x'")?;
    Ok(())
}

/// No comparison reads an index, or the accounts that a server has in memory.
fn check_indexes_and_accounts(root: &mut Session, replica: u16) -> Result<()> {
    const ZONE: &str = "SET time_zone = '+10:00'";
    const ROW: &str = "INSERT INTO days VALUES ('2021-01-02 03:00:00')";
    root.query("CREATE TABLE days (at TIMESTAMP, KEY day ((DATE(at)))); CREATE USER locked")?;
    let find = format!(
        "{ZONE}; SELECT COUNT(*) FROM a.days FORCE INDEX (day) WHERE DATE(at) = '2021-01-02'"
    );
    root.query(&format!("{ZONE}; BEGIN; INSERT INTO next VALUES (1); {ROW}; COMMIT"))?;
    ensure!(value(&mut caught_up(root, replica)?, &find)? == "1");
    root.query(&format!(
        "SET time_zone = '+00:00'; BEGIN; DELETE FROM next; {ZONE}; {ROW}; COMMIT"
    ))?;
    wait_for(replica, &find, "2")?;
    root.query("UPDATE mysql.user SET account_locked = 'Y' WHERE user = 'locked'")?;
    caught_up(root, replica)?;
    root.query("FLUSH LOCAL PRIVILEGES")?;
    eventually(|| {
        let refused = login(replica, "locked", "").err().context("a locked account gets in")?;
        ensure!(format!("{refused:#}").contains("Account is locked"), "{refused:#}");
        Ok(())
    })
}

fn check_drain(root: &mut Session, replica: u16) -> Result<()> {
    let (mut reading, mut free) = (caught_up(root, replica)?, connect(replica)?);
    let before =
        reading.query("SET GLOBAL long_query_time = 1.5, GLOBAL sql_mode = 'ANSI_QUOTES'; BEGIN; SELECT * FROM a.t")?;
    root.query("SET sql_log_bin = 0; INSERT INTO t VALUES (3); SET sql_log_bin = 1")?;
    wait_for(
        replica,
        "SELECT COUNT(*) = 3 AND @@long_query_time = 1.5 AND @@sql_mode = 'ANSI_QUOTES' FROM a.t",
        "1",
    )?;
    eventually(|| free.query("DO 0").err().context("a session stays on old data"))?;
    ensure!(reading.query("SELECT * FROM a.t")? == before, "the transaction was disturbed");
    ensure!(value(&mut reading, OWN_ROW)? == "0 1");
    let old = value(&mut reading, "COMMIT; SELECT @@datadir")?;
    eventually(|| {
        (!std::path::Path::new(&old).exists()).then_some(()).context("the old server remains")
    })
}

/// Only the daemon's own login can make a replica differ.
fn check_comparison(
    cluster: &Cluster,
    series: &str,
    root: &mut Session,
    replica: u16,
) -> Result<()> {
    root.query(&format!(
        "CREATE TABLE wide (id INT PRIMARY KEY, j JSON) SELECT seq AS id FROM {}",
        numbers(8000)
    ))?;
    verify(cluster)?;
    let log = || std::fs::read_to_string(cluster.data_dir().join("log/replica-1.log"));
    // `super_read_only` holds for that login too, so it makes the server skip a change.
    let mut damage = || {
        let data = value(&mut caught_up(root, replica)?, "SELECT @@datadir")?;
        let skip = "STOP REPLICA SQL_THREAD; CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = (a.wide); START REPLICA SQL_THREAD";
        let login = format!("--defaults-file={data}../run/client.cnf");
        output(Command::new(mysql_program(series, "mysql")?).args([&login, "-e", skip]))?;
        root.query("UPDATE wide SET j = JSON_ARRAY(UUID()) WHERE id = 7000")?;
        anyhow::Ok(())
    };
    // A move for another reason would undo the damage, so it is repeated until it is found.
    eventually(|| {
        if !log()?.contains("table `a`.`wide` differs from the writer's") {
            damage()?;
            anyhow::bail!("no difference was found:\n{}", log()?);
        }
        Ok(())
    })?;
    let row = "SELECT j FROM a.wide WHERE id = 7000";
    wait_for(replica, row, &value(root, row)?)
}

fn check_replica(series: &str) -> Result<()> {
    let options = ["--set=replicate_ignore_db=a", "--set=sixfold.replica_compare_interval=100ms"];
    let Some(cluster) = up(series, &[&GTIDS[..], &options].concat(), &[])? else { return Ok(()) };
    let (replica, mut root) =
        (ready(&cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    check_identity(&mut root, replica)?;
    root.query("CREATE DATABASE a; USE a; CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)")?;
    check_read_only(&cluster, &mut root, replica)?;
    check_drain(&mut root, replica)?;
    check_indexes_and_accounts(&mut root, replica)?;
    check_comparison(&cluster, series, &mut root, replica)
}

fn check_lists(admin: &mut Session, replica: u16, sleeper: &Sleeper) -> Result<()> {
    let mut ann = login(replica, "ann", "")?;
    let own = [sleeper.id, id_of(&mut ann)?];
    for sql in [
        "SELECT id FROM information_schema.processlist",
        "SHOW PROCESSLIST",
        "PREPARE s FROM 'SHOW FULL PROCESSLIST'; EXECUTE s",
    ] {
        let found = listed(&mut ann, sql)?;
        ensure!(found == own, "{sql} gives a user {found:?}, whose own are {own:?}");
        let mut all = listed(admin, sql)?;
        ensure!(own.iter().all(|id| all.contains(id)), "{sql} gives {all:?}");
        let count = all.len();
        all.dedup();
        ensure!(all.len() == count, "{sql} repeats an id");
    }
    let described = column(&mut ann, sleeper.id, "CONCAT_WS('/', user, db IS NULL, info)")?;
    ensure!(described == format!("ann/1/{SLEEP}"), "{described}");
    Ok(())
}

fn check_peers(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &GTIDS, &[])? else { return Ok(()) };
    let (replica, mut root) =
        (ready(&cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE app; CREATE ROLE killer; GRANT CONNECTION_ADMIN ON *.* TO killer; CREATE USER ann, bob, cid;
         GRANT killer TO cid; SET DEFAULT ROLE killer TO cid",
    )?;
    let mut old = caught_up(&mut root, replica)?;
    // An open transaction keeps a connection, whatever the lag.
    old.query("BEGIN")?;
    let sleeper = Sleeper::start(login(replica, "ann", "")?, &mut old)?;
    // The old server goes on following after this.
    root.query("CREATE EVENT app.e ON SCHEDULE EVERY 1 DAY DO DO 0")?;
    wait_for_move(&mut old, replica)?;
    let (mut admin, id) = (connect(replica)?, sleeper.id);
    ensure!(id_of(&mut admin)? > id + 1000, "the new server repeats connection ids");
    check_lists(&mut admin, replica, &sleeper)?;

    let [mut ann, mut bob, mut cid] =
        [login(replica, "ann", "")?, login(replica, "bob", "")?, login(replica, "cid", "")?];
    ensure!(
        refusal(&mut bob, &format!("KILL {id}"))? == format!("You are not owner of thread {id}")
    );
    ensure!(refusal(&mut ann, "KILL 2000000000")? == "Unknown thread id: 2000000000");
    // Only a user with SYSTEM_USER may end a session of root.
    ensure!(refusal(&mut cid, &format!("KILL {}", id_of(&mut old)?))?.contains("not owner"));
    ensure!(value(&mut ann, &format!("SET @id = {id}; KILL QUERY @id; SELECT 'next'"))? == "next");
    let mut session = sleeper.wait_until_killed()?;
    session.query("BEGIN")?;
    cid.query(&format!("KILL {id}"))?;
    eventually(|| session.query("DO 0").err().context("the connection stays"))?;
    // From the old server to the new one.
    old.query(&format!("KILL {}", id_of(&mut bob)?))?;
    eventually(|| bob.query("DO 0").err().context("the new server's connection stays"))?;
    Ok(())
}

fn check_blocking_replay(series: &str) -> Result<()> {
    let options = ["--replicas=1", "--set=innodb_lock_wait_timeout=3600"];
    up(series, &options, &[])?.map_or(Ok(()), |cluster| block_replay(&cluster))
}

on_both_series!(a_replica_takes_no_write_and_replaces_a_server_that_differs, check_replica);
on_both_series!(kill_and_the_process_list_reach_all_servers_of_a_replica, check_peers);
on_both_series!(a_replaced_server_lets_no_reader_wait_behind_its_replay, check_blocking_replay);
