//! Replication slots survive the loss of their host and the promotion of a replica: their consumers miss nothing,
//! and a slot whose log is gone says so.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use postgres::Client;
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, port_of};
use tests::hard::{column, directory_for_postgres, lose_host, reopen, run, same, value};
use tests::metrics::writer_metric;
use tests::stock::Stock;
use tests::tools::pg_bin;
use tests::{Cluster, Options};

fn logical(more: &[&str]) -> Result<Cluster> {
    let settings = ["wal_level=logical", "max_prepared_transactions=4", "autovacuum=off"];
    let settings = settings.iter().flat_map(|setting| ["--set", setting]);
    Cluster::up(Options::with(&settings.chain(more.iter().copied()).collect::<Vec<_>>()))
}

fn eventually(
    cluster: &Cluster,
    what: &str,
    mut holds: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let begun = Instant::now();
    loop {
        let outcome = holds();
        if matches!(outcome, Ok(true)) {
            return Ok(());
        }
        ensure!(begun.elapsed() < PATIENCE, "not seen: {what} ({outcome:?})\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until this instance is ready in this role; its port.
fn ready(cluster: &Cluster, name: &str, role: &str) -> Result<u16> {
    cluster.wait_until(&format!("{name} is a {role}"), |status| {
        tests::following::instance(status, name)
            .is_some_and(|found| found["role"] == role && found["state"] == "ready")
    })?;
    port_of(cluster, name)
}

fn slots(client: &mut Client) -> Result<Vec<String>> {
    let sql = "select concat_ws(' ', slot_name, wal_status) from pg_replication_slots order by 1";
    column(client, sql)
}

/// What the two logical slots of [`prepare_backlog`] have yet to send.
fn backlog(client: &mut Client) -> Result<Vec<String>> {
    let peek = |slot: &str| {
        format!(
            "select lsn || ' ' || data from pg_logical_slot_peek_changes('{slot}', null, null,
                 'skip-empty-xacts', '1', 'include-xids', '0') where data !~ 'sixfold'"
        )
    };
    Ok([column(client, &peek("plain"))?, column(client, &peek("two_phase"))?].concat())
}

/// Leaves slots that need everything a decoder can need: a saved snapshot, several WAL segments, rewrite mappings,
/// dead catalog rows and a prepared transaction. Returns their backlog.
fn prepare_backlog(port: u16) -> Result<Vec<String>> {
    let (mut client, mut first, mut second) =
        (connect_to(port)?, connect_to(port)?, connect_to(port)?);
    run(
        &mut client,
        "create table t(n int); create table dropped(n int);
         select pg_create_logical_replication_slot('plain', 'test_decoding');
         select pg_create_logical_replication_slot('two_phase', 'test_decoding', false, true);
         select pg_create_logical_replication_slot('dropped', 'test_decoding');
         select pg_create_logical_replication_slot('temporary', 'test_decoding', true);
         select pg_create_physical_replication_slot('physical')",
    )?;
    // Transactions overlap, so the slot restarts at a point where one is running.
    let consume =
        "checkpoint; select count(*) from pg_logical_slot_get_changes('plain', null, null)";
    run(&mut first, "begin; insert into t values (1)")?;
    run(&mut client, consume)?;
    run(&mut second, "begin; insert into t values (2)")?;
    run(&mut first, "commit")?;
    run(&mut client, consume)?;
    run(&mut second, "commit")?;
    run(
        &mut client,
        "checkpoint; select pg_switch_wal();
         insert into dropped values (3); drop table dropped;
         begin; alter table t add a text; insert into t values (4, 'a');
         alter table t rename a to b; insert into t values (5, 'b'); commit;
         vacuum full pg_attribute; select pg_switch_wal();
         begin; insert into t values (6); prepare transaction 'six';
         insert into t select generate_series(7, 3000)",
    )?;
    let backlog = backlog(&mut client)?;
    let sends = |end: &str| backlog.iter().filter(|line| line.ends_with(end)).count();
    let sent = ["n[integer]:1", "n[integer]:2", "PREPARE TRANSACTION 'six'"].map(sends);
    same("slots that send each", &sent, &[1, 2, 1])?;
    run(&mut client, "select pg_drop_replication_slot('dropped')")?;
    Ok(backlog)
}

#[cfg(feature = "suites")]
#[test]
fn slots_send_the_same_on_a_new_host_while_a_zone_is_lost() -> Result<()> {
    let cluster = logical(&[])?;
    let expected = prepare_backlog(cluster.port())?;
    // A daemon that starts beside the running server goes on holding the log.
    cluster.kill_daemon("writer")?;
    cluster.start("writer")?;
    run(&mut cluster.connect_when_ready()?, "checkpoint")?;
    // So does a clean restart.
    cluster.kill("writer", "TERM")?;
    cluster.start("writer")?;
    run(&mut cluster.connect_when_ready()?, "vacuum")?;
    // The first host's slots, and then those of a host that has never had their older log.
    run(&mut lose_host(&cluster)?, "vacuum; checkpoint")?;
    cluster.kill("a1", "KILL")?;
    cluster.kill("a2", "KILL")?;
    let mut client = lose_host(&cluster)?;
    run(&mut client, "vacuum")?;
    let names = ["physical", "plain reserved", "two_phase reserved"].map(String::from);
    same("slots", &slots(&mut client)?, &names)?;
    same("changes", &backlog(&mut client)?, &expected)?;

    // Creating and dropping are durable when they return, and dropping releases the log.
    run(&mut client, "commit prepared 'six'")?;
    let last = backlog(&mut client)?.pop();
    ensure!(last.as_ref().is_some_and(|line| line.contains("COMMIT PREPARED 'six'")), "{last:?}");
    run(
        &mut client,
        "select pg_drop_replication_slot(slot_name) from pg_replication_slots;
         select pg_create_logical_replication_slot('last', 'test_decoding')",
    )?;
    let mut client = lose_host(&cluster)?;
    same("slots", &slots(&mut client)?, &["last reserved".to_owned()])?;
    eventually(&cluster, "one slot with little log", || {
        let held = writer_metric(&cluster, "sixfold_held_log_bytes")?;
        Ok(writer_metric(&cluster, "sixfold_replication_slots")? == 1.0 && held < 1e6)
    })
}

#[cfg(feature = "suites")]
#[test]
fn a_promoted_replica_loads_the_slots_and_keeps_its_sessions() -> Result<()> {
    let cluster = logical(&["--replicas", "1"])?;
    let mut replica = connect_to(ready(&cluster, "replica-1", "replica")?)?;
    run(&mut replica, "select pg_create_physical_replication_slot('own')")?;
    let expected = prepare_backlog(cluster.port())?;
    // The replica removes segments that the slots need.
    let mut writer = cluster.connect()?;
    run(&mut writer, "checkpoint")?;
    catch_up(&mut writer, &mut replica)?;
    run(&mut replica, "checkpoint")?;
    cluster.kill("writer", "KILL")?;
    ready(&cluster, "replica-1", "writer")?;
    run(&mut replica, "vacuum; checkpoint")?;
    let names = ["own", "physical", "plain reserved", "two_phase reserved"].map(String::from);
    same("slots", &slots(&mut replica)?, &names)?;
    same("changes", &backlog(&mut replica)?, &expected)?;
    let streamed = Receiver::run_to_end(&cluster, "plain", &mut replica)?;
    ensure!(streamed.contains("n[integer]:2\n") && streamed.contains(":3000 "), "{streamed:.500}");

    // A replica that cannot load the slots is not promoted without them.
    cluster.start("writer")?;
    let mut other = connect_to(ready(&cluster, "writer", "replica")?)?;
    run(&mut other, "select pg_create_physical_replication_slot('two_phase')")?;
    cluster.try_sixfold(&["failover", "--target", "writer"])?;
    ensure!(other.batch_execute("select").is_err(), "its server was kept");
    let logical = "select count(*) from pg_logical_slot_peek_changes('two_phase', null, null)
                   where data like 'PREPARE%'";
    eventually(&cluster, "a new server has the slots", || {
        Ok(value::<i64>(&mut connect_to(cluster.writer_port())?, logical)? == 1)
    })
}

#[cfg(feature = "suites")]
#[test]
fn a_slot_beyond_its_limit_is_lost_loudly_and_releases_its_log() -> Result<()> {
    let cluster = logical(&[])?;
    let mut client = cluster.connect()?;
    ensure!(value::<String>(&mut client, "show max_slot_wal_keep_size")? == "8GB");
    run(
        &mut client,
        "alter system set max_slot_wal_keep_size = '16MB'; select pg_reload_conf();
         create table t(n int); select pg_create_logical_replication_slot('stalled', 'test_decoding')",
    )?;
    eventually(&cluster, "the slot is lost", || {
        run(&mut client, "insert into t values (1); select pg_switch_wal(); checkpoint")?;
        Ok(slots(&mut client)? == ["stalled lost"])
    })?;
    run(&mut client, "alter system reset max_slot_wal_keep_size; select pg_reload_conf()")?;
    eventually(&cluster, "its log is released", || {
        let lost = writer_metric(&cluster, "sixfold_replication_slots_lost")?;
        Ok(lost == 1.0 && writer_metric(&cluster, "sixfold_held_log_bytes")? == 0.0)
    })?;

    // This slot reserves log from before the volume held any. The host still has it, and a new host must not skip it.
    run(&mut client, "select pg_create_physical_replication_slot('gap', true)")?;
    eventually(&cluster, "the slot is unprotected", || {
        Ok(writer_metric(&cluster, "sixfold_replication_slots_unprotected")? == 1.0)
    })?;
    let mut client = lose_host(&cluster)?;
    same("slots", &slots(&mut client)?, &["gap lost", "stalled lost"].map(String::from))?;
    let read = run(&mut client, "select pg_logical_slot_peek_changes('stalled', null, null)");
    // "get changes from" until version 17, then "access".
    ensure!(format!("{read:?}").contains("can no longer "), "{read:?}");
    let log = std::fs::read_to_string(cluster.data_dir().join("log/writer.log"))?;
    ensure!(log.matches("replication slot is lost").count() >= 2, "{log}");
    Ok(())
}

/// `pg_recvlogical` on the writer endpoint. It ends with its connection.
struct Receiver(Child);

impl Receiver {
    fn command(cluster: &Cluster, slot: &str, file: &Path) -> Command {
        let mut command = Command::new(pg_bin().join("pg_recvlogical"));
        command.args([
            "-h",
            "127.0.0.1",
            "-U",
            "postgres",
            "-d",
            "postgres",
            "--start",
            "--no-loop",
        ]);
        command.args(["-s", "1", "-F", "1", "-S", slot, "-p", &cluster.writer_port().to_string()]);
        command.arg("-f").arg(file).stdin(Stdio::null());
        command
    }

    fn start(cluster: &Cluster, file: &Path) -> Result<Receiver> {
        Ok(Receiver(Receiver::command(cluster, "stream", file).stderr(Stdio::null()).spawn()?))
    }

    /// What a slot sends up to the present end of the log.
    fn run_to_end(cluster: &Cluster, slot: &str, client: &mut Client) -> Result<String> {
        let end: String = value(client, "select pg_current_wal_flush_lsn()::text")?;
        let output =
            Receiver::command(cluster, slot, Path::new("-")).args(["-E", &end]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Commits single rows until its connection breaks.
fn insert_until_lost(port: u16) -> Result<std::thread::JoinHandle<()>> {
    let mut client = connect_to(port)?;
    Ok(std::thread::spawn(move || {
        while client.batch_execute("insert into t default values").is_ok() {
            std::thread::sleep(Duration::from_millis(5));
        }
    }))
}

#[test]
fn a_subscriber_and_pg_recvlogical_miss_nothing_through_kills_and_a_switchover() -> Result<()> {
    const ROWS: &str = "select n from t order by n";
    let cluster = logical(&["--replicas", "1"])?;
    let dir = directory_for_postgres()?;
    let stock =
        Stock::start(&dir.path().join("stock"), &[("wal_retrieve_retry_interval", "200ms")])?;
    let mut subscriber = connect_to(stock.port)?;
    run(
        &mut cluster.connect()?,
        "create table t(n serial primary key); create publication everything for table t;
         select pg_create_logical_replication_slot('stream', 'test_decoding')",
    )?;
    let source = format!("host=127.0.0.1 port={} user=postgres", cluster.writer_port());
    run(
        &mut subscriber,
        &format!(
            "create table t(n int primary key);
             create subscription copy connection '{source}' publication everything"
        ),
    )?;
    let file = dir.path().join("stream");
    let streamed = || -> Result<BTreeSet<i32>> {
        let text = std::fs::read_to_string(&file)?;
        let number =
            |line: &str| line.strip_prefix("table public.t: INSERT: n[integer]:")?.parse().ok();
        Ok(text.lines().filter_map(number).collect())
    };
    let mut receiver = Receiver::start(&cluster, &file)?;
    // Both consumers get everything up to a new row. Rows that commit meanwhile are theirs to get next time.
    let mut converge = |port: u16| {
        let mut client = connect_to(port)?;
        run(&mut client, "insert into t default values; checkpoint")?;
        let rows: BTreeSet<i32> = column(&mut client, ROWS)?.into_iter().collect();
        eventually(&cluster, "both consumers have every row", || {
            if receiver.0.try_wait()?.is_some() {
                receiver = Receiver::start(&cluster, &file)?;
            }
            let copied: BTreeSet<i32> = column(&mut subscriber, ROWS)?.into_iter().collect();
            Ok(rows.is_subset(&copied) && rows.is_subset(&streamed()?))
        })
    };
    let faults: [(&str, &dyn Fn() -> Result<()>); 3] = [
        ("writer", &|| {
            ready(&cluster, "replica-1", "replica")?;
            cluster.kill("writer", "KILL")
        }),
        ("replica-1", &|| {
            cluster.wipe("writer")?;
            cluster.start("writer")?;
            ready(&cluster, "writer", "replica")?;
            cluster.sixfold(&["failover", "--target", "writer"]).map(drop)
        }),
        ("writer", &|| {
            cluster.kill("replica-1", "KILL")?;
            cluster.kill("writer", "KILL")?;
            reopen(&cluster).map(drop)
        }),
    ];
    for (writer, fault) in faults {
        let port = ready(&cluster, writer, "writer")?;
        let load = insert_until_lost(port)?;
        converge(port)?;
        fault()?;
        load.join().expect("no panic");
    }
    converge(ready(&cluster, "writer", "writer")?)?;
    let rows: Vec<i32> = column(&mut cluster.connect()?, ROWS)?;
    same("subscriber", &column(&mut subscriber, ROWS)?, &rows)?;
    same("pg_recvlogical", &streamed()?.into_iter().collect::<Vec<_>>(), &rows)
}
