//! Backup and restore: to MinIO under load with the whole cluster lost, and to a directory after a `DROP TABLE`.

use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::minio::Minio;
use tests::cluster::{PATIENCE, connect_to, free_port_pair, signal, sixfold_binary};
use tests::faults::s3_proxy::{Faults, Outage};
use tests::hard::value;
use tests::{Cluster, Options};

use crate::restored_pages::{Pages, Way};

const URL: &str = "s3://backups/some prefix";

/// Runs `sixfold ARGUMENTS --dir DIR` with this environment.
fn run(cluster: &Cluster, environment: &[(String, String)], arguments: &[&str]) -> Result<Output> {
    let mut command = Command::new(sixfold_binary());
    command.args(arguments).arg("--dir").arg(cluster.data_dir()).envs(environment.iter().cloned());
    Ok(command.output()?)
}

fn json(output: Output) -> Result<Value> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[track_caller]
pub fn assert_refused(output: Output, cause: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(cause), "expected `{cause}` in: {said}");
}

/// Waits until `condition` holds for the backup of volume `main`.
pub fn wait_for_backup(
    cluster: &Cluster,
    environment: &[(String, String)],
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let begun = Instant::now();
    loop {
        // After a failed drill it exits with an error, and only that is accepted.
        let output = run(cluster, environment, &["backup", "status", "--volume=main", "--json"])?;
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let has_failed = printed["volumes"][0]["verification"]["passed"] == false;
        ensure!(!(has_failed && output.status.success()), "a failed drill passes: {printed:#}");
        let status = if has_failed { Ok(printed) } else { json(output) };
        match status {
            Ok(status) if condition(&status["volumes"][0]) => {
                return Ok(status["volumes"][0].clone());
            }
            _ => ensure!(begun.elapsed() < PATIENCE, "{status:#?}\n{}", cluster.logs()),
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Waits until volume `main`'s backup in this directory has page files from after its first copy. Returns its status.
pub fn wait_for_save(cluster: &Cluster, backups: &std::path::Path) -> Result<Value> {
    wait_for_backup(cluster, &[], |of| {
        let group = format!("volumes/{}/pages/00000000", of["id"].as_str().unwrap_or_default());
        let objects = std::fs::read_dir(backups.join(group)).into_iter().flatten().flatten();
        objects.filter(|object| object.path().extension().is_some()).count() > 1
    })
}

/// The status fails at once when the location is empty, and the archiver soon says so too.
fn wait_for_alarm(cluster: &Cluster) -> Result<()> {
    const ALARM: &str = "no longer has this volume's backup";
    let status = || run(cluster, &[], &["backup", "status", "--volume=main", "--json"]);
    assert_refused(status()?, ALARM);
    tests::cluster::systemd::eventually(|| {
        let status: Value = serde_json::from_slice(&status()?.stdout)?;
        let problem = status["volumes"][0]["archiver"]["problem"].as_str();
        ensure!(problem.is_some_and(|why| why.contains(ALARM)), "{status:#}");
        Ok(())
    })
}

/// The time in the form that `backup status` prints, which sorts as text.
pub fn now(client: &mut Client) -> Result<String> {
    value(
        client,
        r#"select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')"#,
    )
}

pub fn serve(cluster: &Cluster, volume: &str) -> Result<Client> {
    let port = free_port_pair()?;
    cluster.sixfold(&["dev", "serve", volume, "--port", &port.to_string()])?;
    connect_to(port)
}

/// Heaps and indexes of the test's tables and of the main catalogs are sound.
pub fn amcheck(client: &mut Client) -> Result<()> {
    client.batch_execute("create extension amcheck")?;
    let ours = "(relnamespace = 'public'::regnamespace or relname ~ '^pg_(class|attribute)')";
    let indexes = format!(
        "select bt_index_parent_check(oid, true) from pg_class where relkind = 'i' and {ours}"
    );
    client.batch_execute(&indexes)?;
    let heaps =
        format!("select count(*) from pg_class, verify_heapam(oid) where relkind = 'r' and {ours}");
    ensure!(value::<i64>(client, &heaps)? == 0, "amcheck finds damaged rows");
    Ok(())
}

/// One client that commits 1, 2, 3 and so on, each until it is acknowledged.
struct Counter {
    acknowledged: Arc<AtomicI64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// A time, the last number acknowledged before it, and the last that may have been issued before it.
type Moment = (String, i64, i64);

impl Counter {
    fn start(port: u16) -> Counter {
        let (acknowledged, stop) = (Arc::new(AtomicI64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, stopped) = (Arc::clone(&acknowledged), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            let mut client = None;
            while !stopped.load(SeqCst) {
                client = client.or_else(|| connect_to(port).ok());
                let next = count.load(SeqCst) + 1;
                let insert = "insert into counted values ($1) on conflict do nothing";
                match client.as_mut().map(|client| client.execute(insert, &[&next])) {
                    Some(Ok(_)) => count.store(next, SeqCst),
                    _ => client = None,
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Counter { acknowledged, stop, thread }
    }

    /// A moment, after twenty more commits.
    fn moment(&self, cluster: &Cluster) -> Result<Moment> {
        let (begun, first) = (Instant::now(), self.acknowledged.load(SeqCst));
        while self.acknowledged.load(SeqCst) < first + 20 {
            ensure!(begun.elapsed() < PATIENCE, "commits have stopped\n{}", cluster.logs());
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut client = cluster.connect_when_ready()?;
        let before = self.acknowledged.load(SeqCst);
        let time = now(&mut client)?;
        Ok((time, before, self.acknowledged.load(SeqCst) + 1))
    }
}

fn check_moment(client: &mut Client, (time, least, most): &Moment) -> Result<()> {
    let row = client.query_one("select count(*), max(number) from counted", &[])?;
    let (count, last): (i64, i64) = (row.get(0), row.get(1));
    ensure!(count == last, "at {time}, {} commits are missing", last - count);
    ensure!((least..=most).contains(&&last), "at {time}: {last} commits, not {least} to {most}");
    amcheck(client)
}

/// The objects with the page files of a volume's backup in a directory: by group, and oldest first.
pub fn parts(backups: &std::path::Path, volume: &str) -> Result<Vec<std::path::PathBuf>> {
    let mut parts = Vec::new();
    for group in std::fs::read_dir(backups.join(format!("volumes/{volume}/pages")))? {
        parts.extend(std::fs::read_dir(group?.path())?.flatten().map(|entry| entry.path()));
    }
    parts.retain(|path| path.extension().is_none());
    parts.sort();
    Ok(parts)
}

/// An object with one wrong byte.
pub fn flipped(object: &[u8], at: usize) -> Vec<u8> {
    let mut object = object.to_vec();
    object[at] ^= 1;
    object
}

#[test]
fn a_lost_cluster_is_restored_from_s3_to_moments_across_failover_and_growth() -> Result<()> {
    if !tests::installed::minio() {
        return Ok(());
    }
    let minio = Minio::start()?;
    minio.proxy().set_faults(Faults::ORDINARY);
    let environment = minio.environment();
    let with = |arguments: &[&str]| Options {
        environment: environment.clone(),
        ..Options::with(arguments)
    };
    let cluster = Cluster::up(with(&["--backup", URL, "--replicas=1", "--group-size", "32MB"]))?;
    cluster.connect()?.batch_execute("create table counted(number bigint primary key)")?;
    let counter = Counter::start(cluster.writer_port());
    let first = wait_for_backup(&cluster, &environment, |of| of["latest_time"].is_string())?;
    let mut moments = Vec::new();
    let mut note = |cluster: &Cluster| {
        let each = tests::rounds(1, 10);
        (0..each).try_for_each(|_| counter.moment(cluster).map(|moment| moments.push(moment)))
    };

    // Commits go on while the bucket hangs, and the backup catches up afterwards.
    minio.proxy().set_outage(Some(Outage::Silent));
    note(&cluster)?;
    minio.proxy().set_outage(None);

    let control = registry::Client::new(&cluster.control_address()?);
    let groups = || anyhow::Ok(control.volumes()?[0].groups.len());
    let (before, mut client) = (groups()?, cluster.connect()?);
    client.batch_execute("create table filler(text text) with (fillfactor = 10)")?;
    while groups()? == before {
        client.batch_execute(
            "insert into filler select repeat('x', 500) from generate_series(1, 500)",
        )?;
    }
    client.batch_execute("create table late as select generate_series(1, 1000) n")?;
    cluster.wait_until("the replica is ready", |status| {
        let instances = status["instances"].as_array().map_or(&[][..], Vec::as_slice);
        instances.iter().filter(|instance| instance["state"] == "ready").count() == 2
    })?;
    cluster.kill("writer", "KILL")?;
    cluster.kill(first["archiver"]["node"].as_str().context("the archiver's node")?, "KILL")?;
    note(&cluster)?;

    let (last, ..) = moments.last().context("moments")?;
    let status =
        wait_for_backup(&cluster, &environment, |of| of["latest_time"].as_str() >= Some(last))?;
    assert_eq!(status["intervals"].as_array().map(Vec::len), Some(1), "a gap: {status:#}");
    for name in ["a1", "a2", "b1", "b2", "c1", "c2", "control", "replica-1"] {
        cluster.try_sixfold(&["dev", "kill", name])?;
    }
    counter.stop.store(true, SeqCst);
    drop(cluster);
    counter.thread.join().expect("no panic");

    let newest = moments.pop().context("moments")?;
    let cluster = Cluster::up(with(&["--restore-from", URL, "--to-time", &newest.0]))?;
    check_moment(&mut cluster.connect()?, &newest)?;
    assert_eq!(value::<i64>(&mut cluster.connect()?, "select sum(n) from late")?, 500_500);
    for moment in &moments {
        let restore = ["restore", "--from", URL, "--to-time", &moment.0, "--name=past", "--json"];
        json(run(&cluster, &environment, &restore)?)?;
        check_moment(&mut serve(&cluster, "past")?, moment)?;
        cluster.sixfold(&["dev", "serve", "past", "--stop"])?;
        cluster.sixfold(&["volume", "delete", "past", "--force"])?;
    }

    let mut wrong = environment.clone();
    wrong.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned()));
    let restore = |from| ["restore", "--name=x", "--from", from];
    assert_refused(run(&cluster, &wrong, &restore(URL))?, "rejected the credentials");
    assert_refused(run(&cluster, &environment, &restore("s3://absent"))?, "bucket does not exist");
    assert_refused(run(&cluster, &environment, &restore("s3://backups/x"))?, "there is no backup");
    assert_refused(
        run(&cluster, &environment, &["dev", "up", "--backup", URL])?,
        "another cluster",
    );
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_dropped_table_comes_back_and_a_failed_restore_leaves_nothing() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let mut cluster = Cluster::up(Options::with(&["--backup", &url]))?;
    let mut client = cluster.connect()?;
    client.batch_execute("create table orders as select generate_series(1, 100) n")?;
    cluster.sixfold(&["snapshot", "create", "hundred"])?;
    assert_refused(cluster.try_sixfold(&["snapshot", "create", "hundred"])?, "already exists");
    client.batch_execute("insert into orders values (101)")?;
    cluster.connect_to_database("template1")?.batch_execute("create table seed as select 7 n")?;
    client.batch_execute("create database copied strategy file_copy")?;
    let time: String = value(&mut client, "select clock_timestamp()::text")?;
    client.batch_execute("drop database copied")?;
    client.batch_execute("drop table orders")?;

    cluster.sixfold(&["restore", "--to-time", &time, "--name=before"])?;
    let mut restored = serve(&cluster, "before")?;
    assert_eq!(value::<i64>(&mut restored, "select count(*) from orders")?, 101);
    let port = value::<i32>(&mut restored, "select inet_server_port()")?;
    let copied = format!("host=127.0.0.1 port={port} user=postgres dbname=copied");
    assert_eq!(value::<i32>(&mut Client::connect(&copied, postgres::NoTls)?, "table seed")?, 7);
    assert_eq!(value::<String>(&mut restored, "select sixfold_activation()")?, "active");
    let status_of_copy = || -> Result<Value> {
        let status = cluster.try_sixfold(&["backup", "status", "--volume=before", "--json"])?;
        Ok(json(status)?["volumes"][0].clone())
    };
    assert_eq!(status_of_copy()?["deleted"], false);
    cluster.sixfold(&["dev", "serve", "before", "--stop"])?;
    cluster.sixfold(&["volume", "delete", "before", "--force"])?;
    // It is listed only if its backup had begun.
    let gone = status_of_copy()?;
    assert!(gone.is_null() || (gone["deleted"] == true && gone["lag_seconds"].is_null()), "{gone}");
    let summary = cluster.sixfold(&["restore", "--to-time", &time, "--name=brief"])?;
    assert!(summary.contains("no replication slots"), "{summary}");
    cluster.sixfold(&["volume", "delete", "brief"])?;

    let restore = |more: &str| cluster.try_sixfold(&["restore", "--name=x", more]);
    assert_refused(restore("--to-time=2101-01-01 00:00Z")?, "is in the future");
    assert_refused(restore("--to-time=2020-01-01 00:00Z")?, "its restorable times are");
    assert_refused(restore("--to-time=2020-01-01 00:00")?, "has no time zone");
    assert_refused(cluster.try_sixfold(&["restore", "--name=main"])?, "already exists");
    let verified = json(cluster.try_sixfold(&["backup", "verify", "--json"])?)?;
    assert!(verified["verified"]["pages"].as_u64() > Some(1000), "{verified}");
    assert!(verified["verified"]["amcheck"]["indexes"].as_u64() > Some(200), "{verified}");
    wait_for_backup(&cluster, &[], |of| of["verification"]["passed"] == true)?;

    let control = registry::Client::new(&cluster.control_address()?);
    // The first is from the base, which the snapshot needs.
    let part = parts(backups.path(), &control.volumes()?[0].id.to_string())?.swap_remove(0);
    let intact = std::fs::read(&part)?;
    std::fs::write(&part, flipped(&intact, intact.len() / 2))?;
    assert_refused(restore("--snapshot=hundred")?, &format!("{}: its checksum", part.display()));
    assert_refused(cluster.try_sixfold(&["backup", "verify"])?, "its checksum");
    let failed = wait_for_backup(&cluster, &[], |of| of["verification"]["passed"] == false)?;
    assert!(failed["verification"]["last_passed_time"].is_string(), "{failed:#}");
    std::fs::write(&part, intact)?;
    assert_eq!(control.volumes()?.len(), 1, "{:#?}", control.volumes()?);

    // What a killed restore leaves can be neither opened nor created over.
    cluster.sixfold(&["volume", "create", "x.restoring"])?;
    assert_refused(cluster.try_sixfold(&["volume", "create", "x"])?, "has not finished");
    let open = registry::OpenVolume { instance: "any".to_owned(), expected_epoch: None };
    let refusal = control.open_volume(control.volumes()?[1].id, &open).expect_err("unfinished");
    assert!(refusal.to_string().contains("unfinished restore"), "{refusal}");
    cluster.sixfold(&["restore", "--name=x", "--snapshot=hundred"])?;
    assert_eq!(value::<i64>(&mut serve(&cluster, "x")?, "select count(*) from orders")?, 100);
    cluster.sixfold(&["snapshot", "delete", "hundred"])?;
    assert!(!cluster.sixfold(&["snapshot", "list"])?.contains("hundred"));

    // A clean stop waits for the backup.
    let stopped = now(&mut client)?;
    cluster.down()?;
    let status = wait_for_backup(&cluster, &[], |_| true)?;
    assert!(status["latest_time"].as_str() > Some(&stopped), "{status:#}");
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn positions_and_a_dead_writers_last_commit_restore_and_a_scheduled_drill_finds_corruption()
-> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let cluster =
        Cluster::up(Options::with(&["--backup", &url, "--set=max_prepared_transactions=1"]))?;
    wait_for_backup(&cluster, &[], |of| of["latest_time"].is_string())?;
    let mut client = cluster.connect()?;
    client.batch_execute("create table orders as select generate_series(1, 100) n")?;
    client.batch_execute(
        "begin; lock orders; insert into orders values (101); prepare transaction 'p'",
    )?;
    let position: String = value(&mut client, "select pg_current_wal_flush_lsn()::text")?;
    client.batch_execute("commit prepared 'p'")?;

    // An index that misses a row, which only PostgreSQL can tell.
    let set_ready =
        |is| format!("update pg_index set indisready = {is} where indexrelid = 'by_n'::regclass");
    client.batch_execute("create index by_n on orders(n)")?;
    for sql in [&set_ready(false), "insert into orders values (102)", &set_ready(true)] {
        client.batch_execute(sql)?;
    }
    let daemon = cluster.pid("writer")?;
    client.batch_execute("insert into orders values (103)")?;
    signal(daemon, libc::SIGSTOP);
    cluster.kill("writer", "KILL")?;

    cluster.sixfold(&["restore", "--name=latest"])?;
    assert_eq!(value::<i64>(&mut serve(&cluster, "latest")?, "select count(*) from orders")?, 103);
    cluster.sixfold(&["dev", "serve", "latest", "--stop"])?;
    cluster.sixfold(&["volume", "delete", "latest", "--force"])?;

    let mut schedule = Command::new(sixfold_binary());
    schedule.args(["backup", "verify", "--all", "--every=1d", "--dir"]).arg(cluster.data_dir());
    let mut schedule = schedule.spawn()?;
    let status = wait_for_backup(&cluster, &[], |of| of["verification"].is_object());
    signal(schedule.id(), libc::SIGTERM);
    assert!(schedule.wait()?.success());
    let status = status?;
    let error = status["verification"]["error"].as_str().unwrap_or_default();
    assert!(error.contains("database postgres: relation public.by_n"), "{status:#}");

    cluster.sixfold(&["restore", "--name=prepared", "--to-lsn", &position])?;
    let mut restored = serve(&cluster, "prepared")?;
    restored.batch_execute("rollback prepared 'p'")?;
    assert_eq!(value::<i64>(&mut restored, "select count(*) from orders")?, 100);
    assert_refused(
        cluster.try_sixfold(&["restore", "--name=x", "--to-lsn=0/1"])?,
        "restorable LSNs",
    );

    let begun = Instant::now();
    let failed = |node| tests::metrics::metric(&cluster, node, "sixfold_backup_verify_failed");
    while ["a1", "a2", "b1", "b2", "c1", "c2"].into_iter().map(failed).sum::<Result<f64>>()? < 1.0 {
        ensure!(begun.elapsed() < PATIENCE, "no node reports the failed drill");
        std::thread::sleep(Duration::from_millis(200));
    }
    cluster.wait_until("doctor reports it", |_| {
        let said = cluster.try_sixfold(&["doctor"]).map(|output| output.stdout).unwrap_or_default();
        String::from_utf8_lossy(&said).contains("the last restore drill of volume main has failed")
    })?;
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn changes_are_restored_from_saved_files_and_outlast_a_directory_that_goes_away() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let (mounted, away) = (backups.path().join("mounted"), backups.path().join("away"));
    let url = format!("file://{}", mounted.display());
    let cluster = Cluster::up(Options::with(&["--backup", &url]))?;
    wait_for_backup(&cluster, &[], |of| of["latest_time"].is_string())?;
    let mut client = cluster.connect()?;
    client.batch_execute(
        "create table big as select n, repeat('x', 200) from generate_series(1, 15000) n",
    )?;
    client.batch_execute("create index on big(n); delete from big where n % 3 = 0")?;
    let (time, pages) = (now(&mut client)?, Pages::of(&cluster, "main")?);

    // As when a shared file system is unmounted.
    std::fs::rename(&mounted, &away)?;
    std::fs::create_dir_all(&mounted)?;
    client.batch_execute("update big set n = -n")?;
    wait_for_alarm(&cluster)?;
    std::fs::remove_dir_all(&mounted)?;
    std::fs::rename(&away, &mounted)?;

    let status = wait_for_save(&cluster, &mounted)?;
    assert_eq!(status["intervals"].as_array().map(Vec::len), Some(1), "a gap: {status:#}");
    cluster.sixfold(&["restore", "--name=past", "--lazy", "--to-time", &time])?;
    let mut past = serve(&cluster, "past")?;
    assert_eq!(value::<i64>(&mut past, "select sum(n) from big")?, 75_000_000);
    amcheck(&mut past)?;
    cluster.sixfold(&["dev", "serve", "past", "--stop"])?;
    cluster.sixfold(&["volume", "delete", "past", "--force"])?;
    for way in [Way::Lazy, Way::EagerProgram] {
        pages.check_restore(&cluster, &url, way, "compared")?;
        cluster.sixfold(&["volume", "delete", "compared", "--force"])?;
    }

    std::fs::rename(&mounted, &away)?;
    std::fs::create_dir_all(&mounted)?;
    wait_for_alarm(&cluster)?;
    cluster.sixfold(&["backup", "restart"])?;
    let is_working =
        |of: &Value| of["latest_time"].is_string() && of["archiver"]["problem"].is_null();
    wait_for_backup(&cluster, &[], is_working).map(drop)
}
