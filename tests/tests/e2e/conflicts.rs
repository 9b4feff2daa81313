//! A replica's readers and what the writer removes meanwhile: as with stock PostgreSQL, which is asked the same.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::error::SqlState;
use postgres::{Client, IsolationLevel};
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, port_of};
use tests::waiting::wait_for_sessions;
use tests::{Cluster, Options, Stock};

/// What the reader does while the writer removes rows that it sees.
const READING: &str = "select pg_sleep(600)";

/// What becomes of a reader on a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    /// It is cancelled, so that the replay can go on.
    Cancelled,
    /// It reads what it did, and the replay has gone on beside it.
    ReadsOn,
}

/// Settings of a replica that waits for no reader.
const HASTY: &str = "max_standby_streaming_delay=100ms";
/// Settings of one that tells its writer what its readers see.
const FEEDBACK: [&str; 2] = ["hot_standby_feedback=on", "wal_receiver_status_interval=1s"];

/// Makes a setting on a running server.
fn set(client: &mut Client, setting: &str) -> Result<()> {
    client.batch_execute(&format!("alter system set {}'", setting.replace('=', " to '")))?;
    Ok(client.batch_execute("select pg_reload_conf()")?)
}

/// Has the writer do something while a transaction on the replica reads what it concerns.
fn meanwhile(writer: &mut Client, replica: u16, statements: &[&str]) -> Result<Reader> {
    writer.batch_execute("drop table if exists old")?;
    writer.batch_execute("create table old as select generate_series(1, 1000) n")?;
    let (mut reader, mut other) = (connect_to(replica)?, connect_to(replica)?);
    catch_up(writer, &mut other)?;
    let pid: i32 = reader.query_one("select pg_backend_pid()", &[])?.get(0);
    let reading = std::thread::spawn(move || -> Result<Reader> {
        let isolation = IsolationLevel::RepeatableRead;
        let mut reader = reader.build_transaction().isolation_level(isolation).start()?;
        let count = "select count(*) from old";
        ensure!(reader.query_one(count, &[])?.get::<_, i64>(0) == 1000);
        let mut statement = reader.savepoint("before")?;
        let ended = statement.batch_execute(READING).expect_err("nobody sleeps that long");
        // Within a savepoint PostgreSQL ends the session, and what it says last may be lost with the connection.
        if ended.is_closed() || ended.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE) {
            return Ok(Reader::Cancelled);
        }
        ensure!(ended.code() == Some(&SqlState::QUERY_CANCELED), "another error: {ended:?}");
        statement.rollback()?;
        let seen: i64 = reader.query_one(count, &[])?.get(0);
        ensure!(seen == 1000, "a snapshot of 1000 rows has {seen}");
        Ok(Reader::ReadsOn)
    });
    wait_for_sessions(&mut other, 1, READING, &["PgSleep"])?;
    statements.iter().try_for_each(|statement| writer.batch_execute(statement))?;
    writer.batch_execute("create table after(); drop table after")?; // a commit: what VACUUM logs nobody flushes
    catch_up(writer, &mut other)?;
    other.execute("select pg_cancel_backend($1)", &[&pid])?;
    reading.join().expect("no panic")
}

const VACUUM: [&str; 2] = ["delete from old where n <= 900", "vacuum old"];

/// What happens to readers of whom the writer hears nothing.
fn unheard(writer: u16, replica: u16) -> Result<Reader> {
    meanwhile(&mut connect_to(writer)?, replica, &VACUUM)
}

/// What happens to readers of whom it hears, also when their table goes.
fn heard(writer: u16, replica: u16) -> Result<[Reader; 2]> {
    let mut writer = connect_to(writer)?;
    let began = Instant::now();
    let heard = "select count(*) from pg_stat_replication where backend_xmin is not null";
    while writer.query_one(heard, &[])?.get::<_, i64>(0) == 0 {
        ensure!(began.elapsed() < PATIENCE, "the writer hears of no reader");
        std::thread::sleep(Duration::from_millis(50));
    }
    let spared = meanwhile(&mut writer, replica, &VACUUM)?;
    Ok([spared, meanwhile(&mut writer, replica, &["drop table old"])?])
}

#[test]
fn readers_of_a_replica_are_cancelled_or_spared_as_by_stock_postgresql() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (replica, writer) = Stock::pair(dir.path())?;
    let mut standby = connect_to(replica.port)?;
    set(&mut standby, HASTY)?;
    let alone = unheard(writer.port, replica.port).context("stock PostgreSQL")?;
    FEEDBACK.iter().try_for_each(|setting| set(&mut standby, setting))?;
    let stock = (alone, heard(writer.port, replica.port).context("stock PostgreSQL")?);
    ensure!(stock == (Reader::Cancelled, [Reader::ReadsOn, Reader::Cancelled]), "stock: {stock:?}");
    let up = |settings: &[&str]| -> Result<(Cluster, u16)> {
        let mut arguments = vec!["--replicas", "1"];
        arguments.extend(settings.iter().flat_map(|setting| ["--set", setting]));
        let cluster = Cluster::up(Options::with(&arguments))?;
        let replica = port_of(&cluster, "replica-1")?;
        Ok((cluster, replica))
    };
    let (cluster, replica) = up(&[HASTY])?;
    let alone = unheard(cluster.port(), replica)?;
    drop(cluster);
    let (cluster, replica) = up(&[HASTY, FEEDBACK[0], FEEDBACK[1]])?;
    let here = (alone, heard(cluster.port(), replica)?);
    ensure!(here == stock, "{here:?}, and stock has {stock:?}");
    Ok(())
}
