//! Read replicas: one consistent point each, whatever is written, evicted, killed or stopped meanwhile.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to, sixfold_binary, wait_for_exit};
use tests::following::{catch_up, instance, is_ready, port_of};
use tests::metrics::metric;
use tests::tools::pgbench;
use tests::whole::lsn;
use tests::{Cluster, Ledger, Options, rounds};

/// A session on a replica, once it takes one.
fn replica(cluster: &Cluster, name: &str) -> Result<Client> {
    connect_to(port_of(cluster, name)?)
}

fn count(client: &mut Client, sql: &str) -> Result<i64> {
    Ok(client.query_one(sql, &[])?.get(0))
}

/// The bank's books, which balance in every snapshot.
fn check_books(client: &mut Client) -> Result<i64> {
    let row = client.query_one(
        "select (select sum(abalance) from pgbench_accounts)::bigint,
                (select sum(tbalance) from pgbench_tellers)::bigint,
                (select sum(bbalance) from pgbench_branches)::bigint,
                (select coalesce(sum(delta), 0) from pgbench_history)::bigint,
                (select count(*) from pgbench_history)",
        &[],
    )?;
    let sums: Vec<i64> = (0..4).map(|column| row.get(column)).collect();
    ensure!(sums.iter().all(|sum| *sum == sums[0]), "the books do not balance: {sums:?}");
    Ok(row.get(4))
}

/// Rows that the writer and a replica must agree on: moved, copied and truncated ones.
const FINGERPRINT: &str = "select md5(string_agg(t::text, ',' order by n)) from ";

#[test]
fn replicas_read_one_consistent_point_while_all_is_written_and_evicted() -> Result<()> {
    let mut options =
        Options::with(&["--replicas", "1", "--group-size", "8MB", "--cache-size", "16MB"]);
    // Long queries are waited for: what is read counts here, not when.
    for setting in ["max_standby_streaming_delay=-1", "max_standby_archive_delay=-1"] {
        options.arguments.extend(["--set".to_owned(), setting.to_owned()]);
    }
    options.environment.push(("SIXFOLD_EVICT_EVERYTHING".to_owned(), "true".to_owned()));
    let cluster = Cluster::up(options)?;
    pgbench(&cluster, &["-i", "-q", "-s", "2"])?;
    let mut writer = cluster.connect()?;
    let place = tempfile::tempdir()?; // as long as the writer
    tests::cluster::open_to_everyone(place.path())?;
    give_to_postgres(place.path())?;
    let (over, began) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| -> Result<()> {
        let load = scope.spawn(|| -> Result<()> {
            while !over.load(Ordering::SeqCst) && began.elapsed() < PATIENCE {
                pgbench(&cluster, &["-n", "-c", "4", "-T", "5"])?;
            }
            Ok(())
        });
        writer.batch_execute("create table mine as select generate_series(1, 1000) n")?;
        cluster.sixfold(&["replica", "add", "--no-wait"])?;
        // What was committed before it was asked for is there from its first answer on.
        let mut second = replica(&cluster, "replica-2")?;
        ensure!(count(&mut second, "select count(*) from mine")? == 1000);
        let mut first = replica(&cluster, "replica-1")?;
        let (mut seen, mut changes) = (0, 0);
        while changes < 4 && !load.is_finished() {
            for client in [&mut first, &mut second] {
                let now = check_books(client)?;
                changes += i64::from(now > seen);
                seen = seen.max(now);
            }
        }
        over.store(true, Ordering::SeqCst);
        load.join().expect("no panic")?;
        ensure!(changes >= 4, "the replicas saw {changes} states of the bank");

        // Extents that go to other groups, a database copied as files, and a tablespace.
        let path = place.path().display();
        writer.batch_execute(
            "create table moved as select n, repeat('x', 500) t from generate_series(1, 30000) n",
        )?;
        catch_up(&mut writer, &mut first)?;
        ensure!(count(&mut first, "select count(*) from moved")? == 30_000);
        writer.batch_execute("truncate moved; insert into moved select n, repeat('y', 900) from generate_series(1, 20000) n; delete from moved where n > 9000")?;
        writer.batch_execute("vacuum moved")?;
        writer.batch_execute(
            "insert into moved select n, 'z' from generate_series(30000, 50000) n",
        )?;
        writer.batch_execute(&format!("create tablespace apart location '{path}'"))?;
        writer.batch_execute("create table there (n int, t text) tablespace apart")?;
        writer
            .batch_execute("insert into there select n, n::text from generate_series(1, 5000) n")?;
        writer.batch_execute("create database copied template template1 strategy file_copy")?;
        for client in [&mut first, &mut second] {
            catch_up(&mut writer, client)?;
            for table in ["moved t", "there t"] {
                let sql = format!("{FINGERPRINT}{table}");
                let read = |client: &mut Client| -> Result<String> {
                    Ok(client.query_one(&sql, &[])?.get(0))
                };
                ensure!(read(client)? == read(&mut writer)?, "{table} differs on a replica");
            }
        }
        let port = port_of(&cluster, "replica-1")?;
        let url = format!("host=127.0.0.1 port={port} user=postgres dbname=copied");
        let mut copied = Client::connect(&url, postgres::NoTls)?;
        let names = "select count(*) from pg_class c join pg_attribute a on a.attrelid = c.oid";
        let original = count(&mut cluster.connect_to_database("template1")?, names)?;
        ensure!(count(&mut copied, names)? == original, "the copied database differs");
        Ok(())
    })?;
    for name in ["replica-1", "replica-2"] {
        let blocks = |what: &str| metric(&cluster, name, &format!("sixfold_cache_{what}_blocks"));
        ensure!(blocks("evicted")? > 1000.0, "{name} has evicted little");
        ensure!(blocks("different")? == 0.0, "{name} had pages unlike storage's");
    }
    // Thrown away and back: from storage alone, with everything.
    writer.batch_execute("insert into mine values (0)")?;
    cluster.kill("replica-1", "KILL")?;
    cluster.start("replica-1")?;
    cluster.kill("replica-2", "KILL")?;
    cluster.wipe("replica-2")?;
    cluster.start("replica-2")?;
    reads_as_of_its_replay(&cluster, &mut writer, &mut replica(&cluster, "replica-1")?)?;
    for name in ["replica-1", "replica-2"] {
        let mut client = replica(&cluster, name)?;
        catch_up(&mut writer, &mut client)?;
        ensure!(count(&mut client, "select count(*) from mine where n > 1000")? == 1001);
        check_books(&mut client)?;
    }
    Ok(())
}

/// A replica that has just attached has no page of the table. While its replay stands still it must read them
/// as of there, though the writer has rewritten and vacuumed them, longer ago than versions are kept that
/// nobody holds back.
fn reads_as_of_its_replay(
    cluster: &Cluster,
    writer: &mut Client,
    replica: &mut Client,
) -> Result<()> {
    catch_up(writer, replica)?;
    replica.batch_execute("select pg_wal_replay_pause()")?;
    let paused = "select pg_get_wal_replay_pause_state() = 'paused'";
    while !replica.query_one(paused, &[])?.get::<_, bool>(0) {
        std::thread::sleep(Duration::from_millis(10));
    }
    for _ in 0..2 {
        writer.batch_execute("update mine set n = n + 1000")?;
        writer.batch_execute("vacuum mine")?;
    }
    // It is the time that counts; without -n it empties the history.
    pgbench(cluster, &["-n", "-c", "2", "-T", "11", "-R", rounds("100", "100000")])?;
    let sum: i64 = replica.query_one("select coalesce(sum(n), 0) from mine", &[])?.get(0);
    ensure!(sum == 500_500, "a replica that stands still read {sum}");
    Ok(replica.batch_execute("select pg_wal_replay_resume()")?)
}

fn give_to_postgres(path: &std::path::Path) -> Result<()> {
    if let Some((user, group)) = tests::tools::postgres_user()? {
        std::os::unix::fs::chown(path, Some(user), Some(group))?;
    }
    Ok(())
}

fn refused(cluster: &Cluster, arguments: &[&str], words: &str) -> Result<()> {
    let output = cluster.try_sixfold(arguments)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && said.contains(words), "{arguments:?}: {said}");
    Ok(())
}

/// A replica started by hand, which is to end with an error that says this.
fn refused_replica(cluster: &Cluster, name: &str, volume: &str, words: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    tests::cluster::open_to_everyone(dir.path())?;
    let mut child = Command::new(sixfold_binary())
        .args(["compute", "--role", "replica", "--port", "1", "--name", name, "--volume", volume])
        .args(["--control", &cluster.control_address()?, "--dir"])
        .arg(dir.path().join("replica"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let ended = wait_for_exit(&mut child, PATIENCE);
    if ended.is_err() {
        child.kill()?;
    }
    let said = String::from_utf8_lossy(&child.wait_with_output()?.stderr).into_owned();
    ensure!(!ended?.success() && said.contains(words), "{name} of {volume}: {said}");
    Ok(())
}

/// PostgreSQL's own ways to promote know nothing of the volume: what a client was told there nobody would keep.
#[test]
fn a_replica_promoted_past_sixfold_takes_no_write_and_follows_again() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let mut writer = cluster.connect()?;
    writer.batch_execute("create table promised (n int)")?;
    let mut session = replica(&cluster, "replica-1")?;
    catch_up(&mut writer, &mut session)?;
    let started = |client: &mut Client| -> Result<String> {
        Ok(client.query_one("select pg_postmaster_start_time()::text", &[])?.get(0))
    };
    let born = started(&mut session)?;
    let promoted = session.query_one("select pg_promote()", &[]);
    let refusal = promoted.err().map(|error| format!("{error:?}")).unwrap_or_default();
    ensure!(refusal.contains("could not create file"), "it is not refused: {refusal}");
    // As `pg_ctl promote` does.
    let status = cluster.status()?;
    let found = instance(&status, "replica-1").context("it is listed")?;
    let place = std::path::Path::new(found["data_dir"].as_str().context("its directory")?);
    std::fs::write(place.join("promote"), "")?;
    let postmaster = found["pid"].as_u64().context("its server")?.to_string();
    ensure!(Command::new("kill").args(["-USR1", &postmaster]).status()?.success());
    let begun = Instant::now();
    while !replica(&cluster, "replica-1").is_ok_and(|mut client| {
        let taken = client.execute("insert into promised values (1)", &[]);
        assert!(taken.is_err(), "it takes writes");
        started(&mut client).is_ok_and(|now| now != born)
    }) {
        ensure!(begun.elapsed() < PATIENCE, "it does not begin again\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(20));
    }
    writer.batch_execute("insert into promised values (2)")?;
    let mut session = replica(&cluster, "replica-1")?;
    catch_up(&mut writer, &mut session)?;
    ensure!(count(&mut session, "select sum(n) from promised")? == 2);
    Ok(())
}

#[test]
fn replicas_follow_a_writer_opened_again_and_hold_back_nothing_for_long() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "2"]))?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 1, 4).paced();
    let mut session = replica(&cluster, "replica-1")?;
    let started = "select pg_postmaster_start_time()::text";
    let born: String = session.query_one(started, &[])?.get(0);
    for wiped in [false, true] {
        let before = ledger.acknowledged();
        cluster.wait_until("clients write", |_| ledger.acknowledged() > before + 50)?;
        // With nobody to promote a replica, however long the writer takes to come back.
        cluster.kill("control", "KILL")?;
        cluster.kill("writer", "KILL")?;
        ensure!(count(&mut session, "select count(*) from ledger_a")? > 0, "reads go on");
        if wiped {
            cluster.wipe("writer")?;
        }
        cluster.start("control")?;
        cluster.start("writer")?;
        let before = ledger.acknowledged();
        cluster.wait_until("clients write again", |_| ledger.acknowledged() > before + 50)?;
        // The same session, on the new timeline.
        catch_up(&mut cluster.connect_when_ready()?, &mut session)?;
        let now = session.query_one(started, &[])?.get::<_, String>(0);
        ensure!(now == born, "the replica was started again");
    }

    // One that stands still delays nobody, and the volume does not keep its versions for ever.
    let status = cluster.wait_until("both are ready", |status| is_ready(status, "replica-2"))?;
    let at = instance(&status, "replica-2").and_then(|found| lsn(&found["replay_lsn"]));
    let at = at.context("where the replica is")?;
    cluster.kill("replica-2", "STOP")?;
    let before = ledger.acknowledged();
    cluster.wait_until("clients write beside a stopped replica", |_| {
        ledger.acknowledged() > before + 200
    })?;
    cluster.wait_until("the low-water mark passes the stopped replica", |status| {
        lsn(&status["volume"]["low_water_mark"]).is_some_and(|mark| mark > at + (64 << 10))
    })?;
    cluster.kill("replica-2", "CONT")?;
    let promises = ledger.stop();
    let mut writer = cluster.connect_when_ready()?;
    let written = count(&mut writer, "select count(*) from ledger_a")?;
    catch_up(&mut writer, &mut session)?;
    ensure!(count(&mut session, "select count(*) from ledger_a")? == written);
    promises.verify(&mut session)?;
    // It attaches by itself; until then it may still answer as of before.
    let began = Instant::now();
    loop {
        let seen = replica(&cluster, "replica-2")
            .and_then(|mut client| count(&mut client, "select count(*) from ledger_a"));
        if matches!(seen, Ok(seen) if seen == written) {
            break;
        }
        ensure!(began.elapsed() < PATIENCE, "replica-2 does not come back: {seen:?}");
        std::thread::sleep(Duration::from_millis(200));
    }
    let lag = |status: &Value| {
        let lag = instance(status, "replica-1").map(|found| found["lag_ms"].is_u64());
        lag == Some(true)
    };
    cluster.wait_until("the lag is known", lag)?;

    refused(&cluster, &["replica", "add", "replica-1"], "already exists")?;
    refused(&cluster, &["replica", "add", "other"], "local-2 to local-16")?;
    refused(&cluster, &["replica", "remove", "writer"], "sixfold failover")?;
    refused(&cluster, &["dev", "up", "--replicas", "16"], "0..=15")?;
    refused_replica(&cluster, "replica-1", "main", "in use")?;
    refused_replica(&cluster, "another", "nowhere", "no volume `nowhere`")?;
    cluster.sixfold(&["volume", "create", "empty"])?;
    refused_replica(&cluster, "another", "empty", "no database yet")?;
    cluster.sixfold(&["replica", "remove", "replica-2"])?;
    let listed = cluster.sixfold(&["replica", "list", "--json"])?;
    let listed: Value = serde_json::from_str(&listed)?;
    let names: Vec<_> = listed["replicas"].as_array().context("replicas")?.iter().collect();
    ensure!(names.iter().any(|one| one["name"] == "replica-1"), "{listed}");
    let running = |one: &&&Value| one["state"] == "ready";
    ensure!(names.iter().filter(running).count() == 1, "{listed}");
    Ok(())
}
