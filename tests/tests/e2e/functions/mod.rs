//! The SQL functions that every database has.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, port_of};
use tests::hard::{column, run, value};
use tests::tools::client_program;
use tests::{Cluster, Options};

#[cfg(feature = "suites")]
mod full;

const TOPOLOGY: &str = "select server_id || ':' || (session_id = 'MASTER_SESSION_ID')
                        from aurora_replica_status()
                        where last_update_timestamp > now() - interval '300 s' order by 1";

/// Waits until a query gives these rows. An error counts as other rows.
pub fn wait_for_rows(client: &mut Client, sql: &str, expected: &[&str]) -> Result<()> {
    let started = Instant::now();
    loop {
        let found = column::<String>(client, sql);
        if found.as_ref().is_ok_and(|found| found == expected) {
            return Ok(());
        }
        ensure!(started.elapsed() < PATIENCE, "`{sql}` gives {found:?}, not {expected:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn every_database_on_writer_and_replica_has_the_functions_and_no_dump_does() -> Result<()> {
    check_functions(&Cluster::up(Options::with(&["--replicas", "1"]))?, true)
}

fn check_functions(cluster: &Cluster, dump: bool) -> Result<()> {
    let mut writer = cluster.connect()?;
    run(
        &mut writer,
        "create database fresh template template0; create table t (n int); create role plain",
    )?;
    let mut replica = connect_to(port_of(cluster, "replica-1")?)?;
    catch_up(&mut writer, &mut replica)?;
    let mut fresh = cluster.connect_to_database("fresh")?;
    for (client, name) in [(&mut fresh, "writer"), (&mut replica, "replica-1")] {
        run(client, "set role plain; set search_path = ''")?;
        ensure!(value::<String>(client, "select aurora_db_instance_identifier()")? == name);
        wait_for_rows(client, TOPOLOGY, &["replica-1:false", "writer:true"])?;
        let facts = "select aurora_version() = split_part(current_setting('server_version'), ' ', 1) || '.0'
            and not exists (select from aurora_global_db_status())
            and (select setting from pg_settings where name = 'rds.extensions') = 'aurora_stat_utils'";
        ensure!(value::<bool>(client, facts)?, "on {name}");
        run(client, "reset role; reset search_path")?;
    }
    if dump {
        let text = client_program(cluster, "pg_dumpall", &["--binary-upgrade", "--schema-only"])?;
        ensure!(
            text.contains("CREATE TABLE")
                && !text.contains("aurora_")
                && !text.contains("sixfold_")
        );
    }
    check_waits(&mut writer, &mut replica)
}

fn check_waits(writer: &mut Client, replica: &mut Client) -> Result<()> {
    let write = |writer: &mut Client, sql: &str| {
        run(writer, sql)
            .and_then(|()| value::<String>(writer, "select sixfold_current_lsn()::text"))
    };
    run(replica, "select pg_wal_replay_pause()")?;
    wait_for_rows(replica, "select pg_get_wal_replay_pause_state()", &["paused"])?;
    let lsn = write(writer, "insert into t values (1)")?;
    ensure!(!value::<bool>(replica, &format!("select sixfold_wait_for_lsn('{lsn}', '50 ms')"))?);
    let refusal = |replica: &mut Client, lsn: &str| {
        let sql = format!("set sixfold.wait_for_lsn = '{lsn}'");
        replica.batch_execute(&sql).err().and_then(|error| error.code().cloned())
    };
    ensure!(refusal(replica, "soon") == Some(SqlState::INVALID_PARAMETER_VALUE));
    run(replica, "set statement_timeout = '500 ms'")?;
    ensure!(refusal(replica, &lsn) == Some(SqlState::QUERY_CANCELED));
    run(replica, "reset statement_timeout; select pg_wal_replay_resume()")?;
    ensure!(value::<bool>(replica, &format!("select sixfold_wait_for_lsn('{lsn}', '3 min')"))?);
    ensure!(value::<bool>(writer, "select sixfold_wait_for_lsn('FF/0')")?, "a writer never waits");

    // A transaction's snapshot is taken after the wait.
    let lsn = write(writer, "insert into t values (2)")?;
    run(
        replica,
        &format!("begin isolation level repeatable read; set local sixfold.wait_for_lsn = '{lsn}'"),
    )?;
    ensure!(value::<i64>(replica, "select count(*) from t")? == 2);
    // Replay now waits for this transaction, so the function gives up. Otherwise the query would be cancelled.
    let lsn = write(writer, "truncate t")?;
    ensure!(!value::<bool>(replica, &format!("select sixfold_wait_for_lsn('{lsn}', '3 min')"))?);
    run(replica, "commit")
}
