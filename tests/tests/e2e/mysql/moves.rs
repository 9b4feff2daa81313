//! Clients of a replica do not notice that it has several servers.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, ensure};
use mywire::server::Reply;
use tests::cluster::PATIENCE;

use super::harness::{Session, connect, eventually, login, ready, refusal, up, value};

/// Longer than the 100 characters that `SHOW PROCESSLIST` shows without `FULL`.
pub(super) const SLEEP: &str = "SELECT SLEEP(600) AS `süß`, 'a statement that is long enough to be cut short in the process list, \
                     unless that is asked for in full'";

/// A client that runs [`SLEEP`].
pub(super) struct Sleeper {
    pub id: u64,
    thread: JoinHandle<Session>,
}

impl Sleeper {
    pub fn start(mut session: Session, observer: &mut Session) -> Result<Sleeper> {
        let id = id_of(&mut session)?;
        let thread = std::thread::spawn(move || {
            session.query(SLEEP).ok(); // whether a kill is an error depends on the series
            session
        });
        eventually(|| {
            let state = column(observer, id, "state")?;
            ensure!(state == "User sleep", "the process list has {state} for connection {id}");
            Ok(())
        })?;
        Ok(Sleeper { id, thread })
    }

    pub fn wait_until_killed(self) -> Result<Session> {
        eventually(|| self.thread.is_finished().then_some(()).context("the statement goes on"))?;
        self.thread.join().ok().context("a panic")
    }
}

pub(super) fn id_of(session: &mut Session) -> Result<u64> {
    Ok(value(session, "SELECT CONNECTION_ID()")?.parse()?)
}

pub(super) fn column(session: &mut Session, id: u64, name: &str) -> Result<String> {
    value(session, &format!("SELECT {name} FROM information_schema.processlist WHERE id = {id}"))
}

/// The sorted ids in a process list.
pub(super) fn listed(session: &mut Session, sql: &str) -> Result<Vec<u64>> {
    let rows = session.query(sql)?.rows;
    let mut ids = Vec::from_iter(rows.iter().filter_map(|row| row[0].as_ref()?.parse().ok()));
    ids.sort_unstable();
    Ok(ids)
}

pub(super) fn server_of(session: &mut Session) -> Result<String> {
    value(session, "SELECT @@server_id")
}

/// Waits until new clients get another server than this session has.
pub(super) fn wait_for_move(old: &mut Session, replica: u16) -> Result<()> {
    let server = server_of(old)?;
    eventually(|| (server_of(&mut connect(replica)?)? != server).then_some(()).context("no move"))
}

fn check_lists(admin: &mut Session, replica: u16, sleeper: &Sleeper) -> Result<()> {
    let mut ann = login(replica, "ann", "")?;
    let own = [sleeper.id, id_of(&mut ann)?];
    for sql in [
        "SELECT id FROM information_schema.processlist",
        "SHOW PROCESSLIST",
        "EXECUTE IMMEDIATE 'SHOW FULL PROCESSLIST'",
        "BEGIN NOT ATOMIC SHOW PROCESSLIST; END",
    ] {
        refusal(&mut ann, "KILL 0")?;
        let found = listed(&mut ann, sql)?;
        ensure!(found == own, "{sql} gives a user {found:?}, whose own are {own:?}");
        let mut all = listed(admin, sql)?;
        ensure!(own.iter().all(|id| all.contains(id)), "{sql} gives {all:?}");
        let count = all.len();
        all.dedup();
        ensure!(all.len() == count, "{sql} repeats an id");
    }
    let short = String::from_iter(SLEEP.chars().take(90));
    for (sql, columns, is_whole) in [
        ("SHOW PROCESSLIST", 9, false),
        ("SHOW FULL PROCESSLIST", 9, true),
        ("SET STATEMENT old_mode = NO_PROGRESS_INFO FOR SHOW PROCESSLIST", 8, false),
    ] {
        let rows = ann.query(sql)?.rows;
        let row = rows.iter().find(|row| row[0] == Some(sleeper.id.to_string())).context(sql)?;
        let info = row[7].as_deref().unwrap_or_default();
        let is_right = row.len() == columns && row[3].is_none() && info.starts_with(&short);
        ensure!(is_right && (info == SLEEP) == is_whole, "{sql}: {row:?}");
    }
    let described =
        column(&mut ann, sleeper.id, "CONCAT_WS('/', user, db IS NULL, time_ms > 0, info)")?;
    ensure!(described == format!("ann/1/1/{SLEEP}"), "{described}");
    let appliers =
        "SELECT COUNT(*) FROM information_schema.processlist WHERE command = 'Slave_SQL'";
    ensure!(value(admin, appliers)? == "1");
    check_prepared_list(replica, sleeper.id)
}

/// A prepared statement's rows have binary numbers.
fn check_prepared_list(replica: u16, id: u64) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", replica))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Session::login(stream.try_clone()?, "ann", "")?;
    let (prepare, execute_last) = (b"\x16SHOW PROCESSLIST", b"\x17\xff\xff\xff\xff\0\x01\0\0\0");
    for command in [&prepare[..], execute_last, b"\x01"] {
        stream.write_all(&mywire::packet::encode(0, command))?;
    }
    let (mut replies, row) = (Vec::new(), [&id.to_le_bytes()[..], b"\x03ann"].concat());
    stream.read_to_end(&mut replies)?;
    ensure!(replies.windows(row.len()).any(|part| part == row), "{}", replies.escape_ascii());
    Ok(())
}

/// `sleeper` is one of ann's, and `others` are bob's. All are on the old server.
fn check_kills(
    admin: &mut Session,
    replica: u16,
    sleeper: Sleeper,
    others: [Session; 3],
) -> Result<()> {
    let (mut ann, mut bob) = (login(replica, "ann", "")?, login(replica, "bob", "")?);
    let id = sleeper.id;
    for sql in [format!("KILL QUERY {id}"), format!("SET ROLE watcher; KILL {id}")] {
        let said = refusal(&mut bob, &sql)?;
        ensure!(said == format!("You are not owner of thread {id}"), "{sql}: {said}");
    }
    ensure!(column(&mut bob, id, "state")? == "User sleep", "a role's PROCESS does not count");
    bob.query("KILL USER ann").ok(); // this server may refuse it
    ensure!(column(admin, id, "state")? == "User sleep", "a user has killed another's sessions");
    ensure!(refusal(&mut ann, "KILL 2000000000")? == "Unknown thread id: 2000000000");

    let after = value(&mut ann, &format!("SET @id = {id}; KILL QUERY @id; SELECT 'next'"))?;
    ensure!(after == "next");
    let sleeper = Sleeper::start(sleeper.wait_until_killed()?, admin)?;
    let query = column(admin, id, "query_id")?;
    ann.query(&format!("KILL QUERY ID {query}"))?;
    let sleeper = Sleeper::start(sleeper.wait_until_killed()?, admin)?;
    ann.query("KILL QUERY USER ann").ok(); // it may interrupt itself
    let mut session = sleeper.wait_until_killed()?;
    session.query("DO 0")?;
    bob.query(&format!("SET ROLE killer; KILL {id}"))?;
    eventually(|| session.query("DO 0").err().context("the connection stays"))?;

    let [mut first, mut second, mut third] = others;
    let command = [&[12][..], &u32::try_from(id_of(&mut first)?)?.to_le_bytes()].concat();
    let reply = admin.request(&command)?;
    ensure!(matches!(reply, Reply::Done(0)), "{reply:?}");
    eventually(|| first.query("DO 0").err().context("the protocol's command has no effect"))?;
    // From the old server to the new one.
    second.query(&format!("KILL {}", id_of(&mut bob)?))?;
    eventually(|| bob.query("DO 0").err().context("the new server's connection stays"))?;
    third.query("DO 0")?;
    admin.query("KILL USER bob")?;
    eventually(|| third.query("DO 0").err().context("a user's connection stays"))?;
    Ok(())
}

pub(super) fn check_peers(options: &[&str]) -> Result<()> {
    let own = ["--replicas=1", "--set=default_time_zone=+09:00"];
    let Some(cluster) = up(&[&own, options].concat(), &[])? else { return Ok(()) };
    let (replica, mut root) =
        (ready(&cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE app; CREATE ROLE watcher, killer; GRANT PROCESS ON *.* TO watcher; CREATE USER ann, bob;
         GRANT CONNECTION ADMIN ON *.* TO killer; GRANT watcher TO bob; GRANT killer TO bob",
    )?;
    // The statements above may cause a move, after which the server has them all.
    let position = value(&mut root, "SELECT @@gtid_binlog_pos")?;
    let mut old = eventually(|| {
        let mut session = connect(replica)?;
        let has_all = value(&mut session, "SELECT @@gtid_slave_pos")? == position;
        has_all.then_some(session).context("the replica is behind")
    })?;
    let sleeper = Sleeper::start(login(replica, "ann", "")?, &mut old)?;
    let bob = || login(replica, "bob", "");
    let mut others = [bob()?, bob()?, bob()?];
    // An open transaction keeps a connection, whatever the lag.
    others.iter_mut().try_for_each(|session| session.query("BEGIN").map(drop))?;

    // The old server goes on following after this.
    root.query("CREATE EVENT app.e ON SCHEDULE EVERY 1 DAY DO DO 0")?;
    wait_for_move(&mut old, replica)?;
    let mut admin = connect(replica)?;
    ensure!(id_of(&mut admin)? > id_of(&mut others[2])?, "the new server repeats connection ids");
    let recent = "SELECT COUNT(*) FROM information_schema.replica_host_status \
                  WHERE ABS(TIMESTAMPDIFF(SECOND, last_update_timestamp, NOW())) < 1800";
    ensure!(value(&mut admin, recent)? == "2", "the times are not in the server's zone");
    check_lists(&mut admin, replica, &sleeper)?;
    check_kills(&mut admin, replica, sleeper, others)
}

#[test]
fn kill_and_the_process_list_reach_all_servers_of_a_replica() -> Result<()> {
    check_peers(&[])
}

pub(super) fn check_blocking_replay(series: &str) -> Result<()> {
    let options =
        ["--replicas=1", "--set=innodb_lock_wait_timeout=3600", "--engine-version", series];
    up(&options, &[])?.map_or(Ok(()), |cluster| block_replay(&cluster))
}

/// A report's transaction makes replay wait, and a reader then waits behind replay: for a table's definition, or for a row.
pub(super) fn block_replay(cluster: &tests::Cluster) -> Result<()> {
    let (replica, mut root) =
        (ready(cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE app; CREATE TABLE app.t (id INT PRIMARY KEY, n INT); INSERT INTO app.t VALUES (1, 0), (2, 0)",
    )?;
    for (held, change, read) in [
        (
            "SELECT * FROM app.t",
            "ALTER TABLE app.t ADD more INT",
            "SELECT n FROM app.t WHERE id = 1",
        ),
        (
            "SELECT * FROM app.t WHERE id = 2 LOCK IN SHARE MODE",
            "UPDATE app.t SET n = 1",
            "SELECT n FROM app.t WHERE id = 1 LOCK IN SHARE MODE",
        ),
    ] {
        let mut report = eventually(|| {
            let mut session = connect(replica)?;
            session.query(&format!("BEGIN; {held}"))?;
            let has_rows = value(&mut session, "SELECT COUNT(*) FROM app.t")? == "2";
            has_rows.then_some(session).context("the replica is behind")
        })?;
        let mut reader = connect(replica)?;
        root.query(change)?;
        // It reads until the server closes its connection.
        let reading = std::thread::spawn(move || {
            loop {
                if let Err(error) = reader.query(read) {
                    return error;
                }
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        wait_for_move(&mut report, replica)?;
        let error = reading.join().ok().context("a panic")?;
        let is_closed = matches!(&error, mywire::Error::Io(error) if error.kind() != std::io::ErrorKind::WouldBlock);
        ensure!(is_closed, "after {change}, a reader waits: {error}");
        ensure!(value(&mut report, "SELECT SUM(n) FROM app.t")? == "0", "the report was disturbed");
    }
    Ok(())
}

#[test]
fn a_replaced_server_lets_no_reader_wait_behind_its_replay() -> Result<()> {
    check_blocking_replay("10.11")
}

/// Small transactions change 80 MB of pages, while a client reads the count of them.
pub(super) fn check_small_cache(series: &str) -> Result<()> {
    const ROUNDS: u64 = 100;
    let options = ["--replicas=1", "--cache-size=16MB", "--engine-version", series];
    let Some(cluster) = up(&options, &[])? else { return Ok(()) };
    let (replica, mut root) =
        (ready(&cluster, "replica-1", "replica")?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE app; USE app; CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, pad VARBINARY(7000))",
    )?;
    let rounds = "SELECT IFNULL(MAX(round), 0) FROM app.rounds";
    root.query("CREATE TABLE rounds (round INT PRIMARY KEY)")?;
    let mut reader = eventually(|| {
        let mut session = connect(replica)?;
        value(&mut session, rounds).map(|_| session)
    })?;
    for round in 1..=ROUNDS {
        root.query(&format!(
            "INSERT INTO t (pad) SELECT REPEAT('x', 7000) FROM seq_1_to_100; INSERT INTO rounds VALUES ({round})"
        ))?;
        let begun = std::time::Instant::now();
        while value(&mut reader, rounds).context("the reader was cut off")? != round.to_string() {
            ensure!(begun.elapsed() < PATIENCE, "the reader's server follows no more");
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
    wait_for_move(&mut reader, replica)
}

#[test]
fn a_connection_in_use_outlasts_changes_beyond_the_cache() -> Result<()> {
    check_small_cache("10.11")
}
