//! A full disk on the database host: reads, commits and checkpoints go on, and everything recovers by itself.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use tests::hard::value;
use tests::metrics::metric;
use tests::{Cluster, Options, SmallDisk};

use crate::mysql::harness::{eventually, ready};

const ROWS: i64 = 6_000;
const REPLICA: &str = "replica-1";
const DISK_FULL: &str = "sixfold_cache_disk_full";
const OVERFLOW: &str = "sixfold_cache_overflow_bytes";
const RESIDENT: &str = "sixfold_cache_resident_bytes";
/// Changes pages that are never evicted, so those that find no room in their files stay in the daemon's memory.
const COUNT: &str = "select nextval('counter' || n) from generate_series(1, 50) n";
const SUM: &str = "select sum(n + v)::int8 from cold";

/// A cluster whose instances share a small disk.
struct Host {
    cluster: Cluster,
    disk: SmallDisk,
}

impl Drop for Host {
    fn drop(&mut self) {
        self.cluster.down().ok(); // before its disk goes
    }
}

impl Host {
    /// Moves the cluster's instances to an empty file system; `None` where that cannot be mounted.
    fn on(mut cluster: Cluster, kind: &str, megabytes: u64) -> Result<Option<Host>> {
        cluster.down()?;
        let instances = cluster.data_dir().join("instances");
        let rules = std::fs::read(instances.join("pg_hba.conf"));
        let Some(disk) = SmallDisk::mount_at(Some(&instances), kind, megabytes)? else {
            return Ok(None);
        };
        if let Ok(rules) = rules {
            std::fs::write(instances.join("pg_hba.conf"), rules)?;
        }
        cluster.resume()?;
        Ok(Some(Host { cluster, disk }))
    }

    /// PostgreSQL with a table of 6 MB that is not cached and exceeds its buffers. Updates fit into its pages.
    fn postgres(kind: &str, megabytes: u64, arguments: &[&str]) -> Result<Option<Host>> {
        let small = ["--set", "autovacuum=off", "--set", "shared_buffers=2MB"];
        let mut options = Options::with(&[&small[..], arguments].concat());
        options.environment.push(("SIXFOLD_PREWARM".to_owned(), "off".to_owned()));
        let cluster = Cluster::up(options)?;
        let mut client = cluster.connect()?;
        client.batch_execute(&format!(
            "create table cold (n int, v int, pad text) with (fillfactor = 30);
             insert into cold select n, 0, repeat('x', 250) from generate_series(1, {ROWS}) n;
             create table grown (pad text);
             do $$ begin for n in 1..50 loop execute 'create sequence counter' || n; end loop; end $$"
        ))?;
        client.batch_execute("vacuum freeze cold")?;
        drop(client);
        Host::on(cluster, kind, megabytes)
    }

    /// Runs `work` while another program takes every block that becomes free.
    fn while_full<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.disk.fill(true)?;
        let is_done = AtomicBool::new(false);
        let result = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(SeqCst) {
                    self.disk.fill(true).ok(); // even opening it may fail
                    std::thread::sleep(Duration::from_millis(2));
                }
            });
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            is_done.store(true, SeqCst);
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        self.disk.fill(false)?;
        let server_log = self.disk.path().join("writer/postgres.log");
        result.with_context(|| {
            self.cluster.logs() + &std::fs::read_to_string(server_log).unwrap_or_default()
        })
    }

    fn wait_for(&self, instance: &str, name: &str, condition: impl Fn(f64) -> bool) -> Result<()> {
        eventually(|| {
            let now = metric(&self.cluster, instance, name)?;
            ensure!(condition(now), "{name} of {instance} is {now}");
            Ok(())
        })
    }

    fn add_replica(&self) -> Result<Client> {
        self.cluster.sixfold(&["replica", "add", REPLICA])?;
        let port = ready(&self.cluster, REPLICA, "replica")?;
        self.wait_for_reserve(REPLICA)?;
        tests::cluster::connect_to(port)
    }

    fn wait_for_reserve(&self, instance: &str) -> Result<()> {
        let spare = self.disk.path().join(instance).join("shm/spare_wal.1");
        eventually(|| std::fs::metadata(&spare).map(drop).context("no spare WAL segment"))
    }
}

/// Checks that every row of `cold` has been incremented so often.
fn check_sum(client: &mut Client, updates: i64) -> Result<()> {
    let sum: i64 = value(client, SUM)?;
    ensure!(
        sum == ROWS * (ROWS + 1) / 2 + updates * ROWS,
        "the sum is {sum} after {updates} updates"
    );
    Ok(())
}

fn work_goes_on(kind: &str, megabytes: u64, arguments: &[&str]) -> Result<()> {
    let Some(host) = Host::postgres(kind, megabytes, arguments)? else { return Ok(()) };
    let (cluster, begun) = (&host.cluster, Instant::now());
    let (mut client, mut other) = (cluster.connect()?, cluster.connect()?);
    let mut replica = host.add_replica()?;
    host.wait_for_reserve("writer")?;
    let files: Vec<_> = (0..300).map(|number| host.disk.path().join(format!("{number}"))).collect();
    files.iter().try_for_each(|file| std::fs::write(file, ""))?;
    host.while_full(|| {
        host.wait_for("writer", DISK_FULL, |full| full == 1.0)?;
        check_sum(&mut client, 0)?;
        check_sum(&mut replica, 0)?;

        // Storage has no command ids, so the cursor is right only if they, or their pages, are kept (R4d).
        client.batch_execute(&format!(
            "begin; update cold set v = v + 1; declare earlier cursor for {SUM}; update cold set v = v + 1"
        ))?;
        other.batch_execute(COUNT)?;
        other.batch_execute("checkpoint")?;
        host.wait_for("writer", OVERFLOW, |bytes| bytes > 0.0)?;
        let earlier: i64 = value(&mut client, "fetch earlier")?;
        ensure!(earlier == ROWS * (ROWS + 1) / 2 + ROWS, "the cursor's sum is {earlier}");
        client.batch_execute("commit")?;
        check_sum(&mut other, 2)?;

        // The next WAL segment does not exist yet, and its directory has no room for another name.
        let wal = host.disk.path().join("writer/pgdata/pg_wal");
        let rename = |(number, file)| std::fs::rename(file, wal.join(format!(".{number:023}")));
        let refused = files.iter().enumerate().map(rename).filter(Result::is_err).count();
        ensure!(kind != "xfs" || refused > 0, "pg_wal still has room for names");
        client.batch_execute("select pg_switch_wal()")?;
        for _ in 0..20 {
            client.batch_execute("update cold set v = v where n = 1")?;
        }
        other.batch_execute("checkpoint")?;
        eventually(|| check_sum(&mut replica, 2))?;
        replica.batch_execute("checkpoint")?;

        let grow = "insert into grown select repeat('x', 1000) from generate_series(1, 20000)";
        let error = client.batch_execute(grow).err().context("a table has grown by 20 MB")?;
        ensure!(error.code() == Some(&SqlState::DISK_FULL), "{error:?}");
        check_sum(&mut client, 2)
    })?;
    client.batch_execute("insert into grown select 'x' from generate_series(1, 100000)")?;
    for instance in ["writer", REPLICA] {
        host.wait_for(instance, OVERFLOW, |bytes| bytes == 0.0)?;
    }
    check_sum(&mut client, 2)?;
    check_sum(&mut replica, 2)?;
    host.wait_for("writer", DISK_FULL, |full| full == 0.0)?;
    let log = std::fs::read_to_string(cluster.data_dir().join("log/writer.log"))?;
    let warnings = log.matches("the disk is full or nearly full").count() as u64;
    ensure!((1..=1 + begun.elapsed().as_secs() / 60).contains(&warnings), "{log}");
    cluster.verify_volume().map(drop)
}

#[test]
fn reads_commits_and_checkpoints_go_on_while_the_disk_is_full() -> Result<()> {
    work_goes_on("tmpfs", 300, &[])
}

mod full {
    use super::*;
    use crate::mysql::harness;

    const BULK: &str = "insert into grown select repeat('x', 1000) from generate_series(1, 70000)";

    #[test]
    fn work_goes_on_on_xfs() -> Result<()> {
        work_goes_on("xfs", 400, &[])
    }

    /// Root fills the blocks reserved for it too, so space that the cache frees is of no use to PostgreSQL.
    #[test]
    fn work_goes_on_on_ext4() -> Result<()> {
        work_goes_on("ext4", 400, &[])
    }

    #[test]
    fn a_sort_gets_the_space_of_the_cache() -> Result<()> {
        let Some(host) = Host::postgres("tmpfs", 400, &[])? else { return Ok(()) };
        let mut client = host.cluster.connect()?;
        client.batch_execute(BULK)?;
        client.batch_execute("checkpoint")?;
        host.wait_for("writer", RESIDENT, |bytes| bytes > 70e6)?;
        host.disk.fill(true)?;
        let sort = "select count(*) from (select repeat(n::text, 200) from generate_series(10000, 49999) n order by 1 offset 0) sorted";
        ensure!(value::<i64>(&mut client, sort)? == 40_000);
        host.wait_for("writer", RESIDENT, |bytes| bytes < 45e6)?;
        ensure!(value::<i64>(&mut client, "select count(*) from grown")? == 70_000);
        Ok(())
    }

    #[test]
    fn xfs_preallocation_is_not_counted_and_is_released() -> Result<()> {
        use std::os::unix::fs::MetadataExt as _;
        let Some(host) = Host::postgres("xfs", 8_000, &["--cache-size", "100MB"])? else {
            return Ok(());
        };
        let mut client = host.cluster.connect()?;
        client.batch_execute(BULK)?;
        client.batch_execute("checkpoint")?;
        let path: String = value(&mut client, "select pg_relation_filepath('grown')")?;
        let path = host.disk.path().join("writer/pgdata").join(path);
        eventually(|| {
            let file = std::fs::metadata(&path)?;
            let (taken, length) = (file.blocks() * 512, file.len());
            ensure!(taken.abs_diff(length) < 1 << 20, "{length} bytes take {taken}");
            Ok(())
        })?;
        ensure!(metric(&host.cluster, "writer", "sixfold_cache_evicted_blocks")? == 0.0);
        ensure!(value::<i64>(&mut client, "select count(*) from grown")? == 70_000);
        Ok(())
    }

    #[test]
    fn a_server_does_not_outlive_a_daemon_that_had_its_pages_in_memory() -> Result<()> {
        let Some(host) = Host::postgres("tmpfs", 200, &[])? else { return Ok(()) };
        let (mut client, mut other) = (host.cluster.connect()?, host.cluster.connect()?);
        let started = "select pg_postmaster_start_time()::text";
        let before: String = value(&mut client, started)?;
        host.while_full(|| {
            client.batch_execute("update cold set v = v + 1")?;
            client.batch_execute("begin; update cold set v = v + 1")?;
            other.batch_execute(COUNT)?;
            other.batch_execute("checkpoint")?;
            host.wait_for("writer", OVERFLOW, |bytes| bytes > 0.0)?;
            host.cluster.kill_daemon("writer")
        })?;
        host.cluster.start("writer")?;
        let mut client = host.cluster.connect_when_ready()?;
        ensure!(value::<String>(&mut client, started)? != before, "the server was kept");
        check_sum(&mut client, 1)
    }

    #[test]
    fn a_failover_and_a_restart_work_on_a_full_disk() -> Result<()> {
        let Some(host) = Host::postgres("tmpfs", 300, &[])? else { return Ok(()) };
        let mut replica = host.add_replica()?;
        host.cluster.connect()?.batch_execute("update cold set v = v + 1")?;
        eventually(|| check_sum(&mut replica, 1))?;
        host.disk.fill(true)?;
        host.cluster.kill("writer", "KILL")?;
        ready(&host.cluster, REPLICA, "writer")?;
        // In the same session: the server was promoted, not replaced.
        replica.batch_execute("update cold set v = v + 1").with_context(|| host.cluster.logs())?;
        check_sum(&mut replica, 2)?;

        host.disk.fill(false)?;
        replica.batch_execute("create unlogged table kept as select 1 as n")?;
        host.wait_for_reserve(REPLICA)?;
        host.disk.fill(true)?;
        let daemon = host.cluster.pid(REPLICA)?;
        tests::cluster::signal(daemon, libc::SIGTERM);
        eventually(|| {
            ensure!(!std::fs::exists(format!("/proc/{daemon}"))?, "the daemon is still running");
            Ok(())
        })?;
        host.disk.fill(true)?;
        host.cluster.start(REPLICA).ok(); // it may have been restarted already
        let mut client = host.cluster.connect_when_ready()?;
        ensure!(value::<i64>(&mut client, "select count(*) from kept")? == 1);
        check_sum(&mut client, 2)
    }

    #[test]
    fn a_replica_that_has_used_up_its_reserve_takes_over_with_a_new_server() -> Result<()> {
        let Some(host) = Host::postgres("tmpfs", 300, &[])? else { return Ok(()) };
        drop(host.add_replica()?);
        host.disk.fill(true)?;
        host.wait_for(REPLICA, DISK_FULL, |full| full == 1.0)?;
        // As when the server has taken them for its WAL.
        let dir = host.disk.path().join(REPLICA);
        for spare in ["spare_wal.0", "spare_wal.1"] {
            std::fs::rename(dir.join("shm").join(spare), dir.join("pgdata/pg_wal").join(spare))?;
        }
        host.wait_for(REPLICA, RESIDENT, |bytes| bytes < 4e6)?;
        host.disk.fill(true)?;
        host.cluster.sixfold(&["failover", "--target", REPLICA])?;
        let mut client = host.cluster.connect_when_ready()?;
        client.batch_execute("update cold set v = v + 1")?;
        check_sum(&mut client, 1)
    }

    #[test]
    fn mariadb_reads_and_commits_with_the_space_of_its_cache() -> Result<()> {
        let Some(cluster) = harness::up(&[], &[])? else { return Ok(()) };
        let Some(host) = Host::on(cluster, "tmpfs", 400)? else { return Ok(()) };
        let mut session = harness::connect(host.cluster.writer_port())?;
        for sql in [
            "create database shop",
            "use shop",
            "create table cold (n int primary key, v int, pad varchar(1000))",
            "insert into cold select seq, 0, repeat('x', 900) from seq_1_to_30000",
        ] {
            session.query(sql)?;
        }
        host.cluster.sixfold(&["replica", "add", REPLICA])?;
        let mut replica = harness::connect(ready(&host.cluster, REPLICA, "replica")?)?;
        let check = |session: &mut harness::Session, expected: &str| {
            let sum = harness::value(session, "select sum(v) from shop.cold")?;
            ensure!(sum == expected, "the sum is {sum}");
            Ok(())
        };
        let cached = metric(&host.cluster, "writer", RESIDENT)?;
        host.disk.fill(true)?;
        host.wait_for("writer", DISK_FULL, |full| full == 1.0)?;
        session.query("update cold set v = 1 where n % 10 = 0")?;
        check(&mut session, "3000")?;
        host.wait_for("writer", RESIDENT, |bytes| bytes < cached)?;
        eventually(|| check(&mut replica, "3000"))?;
        host.while_full(|| {
            check(&mut session, "3000")?;
            check(&mut replica, "3000")?;
            check(&mut replica, "3000")
        })?;
        session.query("update cold set v = 2 where n % 10 = 0")?;
        eventually(|| check(&mut replica, "6000"))?;
        harness::verify(&host.cluster)
    }
}
