//! The archiver and its standbys, with MinIO behind a proxy. The nodes keep less log than is written during a fault.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use registry::ArchiverStatus;
use serde_json::Value;
use tests::cluster::minio::Minio;
use tests::cluster::{PATIENCE, connect_to, free_port_pair};
use tests::faults::s3_proxy::{Faults, Outage};
use tests::hard::value;
use tests::metrics::metric;
use tests::{Cluster, Options};

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// About two megabytes of log that does not compress.
const NOISE: &str = "insert into noise select (select string_agg(sha512((random() + n + m)::text::bytea), '') \
                     from generate_series(1, 25) m) from generate_series(1, 1250) n";
/// Each round waits for its own [`NOISE`]. The nodes free their 6 MB of log by whole files, so two rounds may not fit.
const ROUNDS: RangeInclusive<u32> = 1..=8;
const CONTENT: &str = "select count(*) || ' ' || sum(hashtext(md5(bytes))) from noise";

struct Archived {
    cluster: Cluster,
    minio: Minio,
    client: Client,
    control: registry::Client,
}

impl Archived {
    /// A cluster whose backup has its first restorable moment.
    fn up() -> Result<Archived> {
        Archived::up_with(&[])
    }

    fn up_with(arguments: &[&str]) -> Result<Archived> {
        let minio = Minio::start()?;
        minio
            .proxy()
            .set_faults(Faults { latency: Duration::from_millis(30), ..Faults::default() });
        let mut options =
            Options::with(&[&["--backup", "s3://backups/archivers"], arguments].concat());
        options.environment = minio.environment();
        for (name, size) in [("SIXFOLD_LOG_RETAIN", "6MB"), ("SIXFOLD_FLUSH_SIZE", "1MB")] {
            options.environment.push((name.to_owned(), size.to_owned()));
        }
        let cluster = Cluster::up(options)?;
        let (mut client, control) =
            (cluster.connect()?, registry::Client::new(&cluster.control_address()?));
        client.batch_execute("create table noise(bytes bytea)")?;
        let archived = Archived { cluster, minio, client, control };
        archived
            .wait_for("the backup has begun", || Ok(archived.archiver()?.complete_before_us))?;
        Ok(archived)
    }

    fn wait_for<T>(&self, what: &str, look: impl Fn() -> Result<Option<T>>) -> Result<T> {
        let begun = Instant::now();
        loop {
            if let Ok(Some(found)) = look() {
                return Ok(found);
            }
            ensure!(
                begun.elapsed() < PATIENCE,
                "waited in vain until {what}: {:?}\n{}",
                self.archiver(),
                self.cluster.logs()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn archiver(&self) -> Result<ArchiverStatus> {
        self.control.backup()?.archivers.pop().context("no archiver")
    }

    fn gauge(&self, node: &str, name: &str) -> f64 {
        metric(&self.cluster, node, name).unwrap_or(0.0)
    }

    /// Writes 16 MB, no faster than the archiver and two standbys hold it.
    fn write(&mut self) -> Result<()> {
        for round in ROUNDS {
            self.client.batch_execute(NOISE)?;
            let least = f64::from(round) * 1.9e6;
            let holds = |node: &&str| self.gauge(node, "sixfold_backup_held_bytes") > least;
            self.wait_for("three nodes hold the log", || {
                Ok((NODES.into_iter().filter(holds).count() >= 3).then_some(()))
            })?;
        }
        Ok(())
    }

    fn sixfold(&self, arguments: &[&str]) -> Result<Value> {
        let mut command = std::process::Command::new(tests::cluster::sixfold_binary());
        command.args(arguments).args(["--json", "--dir"]).arg(self.cluster.data_dir());
        let output = command.envs(self.minio.environment()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The backup catches up, has no gap, and restores what was written.
    fn check(&mut self) -> Result<()> {
        self.check_volume("main")
    }

    fn check_volume(&mut self, name: &str) -> Result<()> {
        self.sixfold(&["restore", "--volume", name, "--name=copy"])?;
        let status = self.sixfold(&["backup", "status", "--volume", name])?;
        let intervals = status["volumes"][0]["intervals"].as_array().map(Vec::len);
        ensure!(intervals == Some(1), "a gap: {status:#}\n{}", self.cluster.logs());
        let port = free_port_pair()?;
        self.cluster.sixfold(&["dev", "serve", "copy", "--port", &port.to_string()])?;
        let restored: String = value(&mut connect_to(port)?, CONTENT)?;
        assert_eq!(restored, value::<String>(&mut self.client, CONTENT)?);
        Ok(())
    }
}

#[test]
fn an_outage_makes_no_gap_and_a_node_that_stays_cut_off_loses_its_volume() -> Result<()> {
    if !tests::installed::minio() {
        return Ok(());
    }
    let mut archived = Archived::up()?;
    let first = archived.archiver()?.node;
    archived.minio.proxy().set_outage(Some(Outage::Unavailable));
    archived.write()?;
    assert_eq!(archived.archiver()?.node, first, "no node reaches the bucket");

    archived.minio.proxy().cut_off(Some(archived.cluster.pid(first.as_str())?));
    archived.minio.proxy().set_outage(None);
    archived.wait_for("another node has the volume", || {
        Ok(Some(archived.archiver()?).filter(|status| status.node != first))
    })?;
    archived.check()
}

#[test]
fn other_nodes_copy_a_share_of_the_groups() -> Result<()> {
    if !tests::installed::minio() {
        return Ok(());
    }
    let mut archived = Archived::up_with(&["--group-size", "2MB"])?;
    archived.client.batch_execute(NOISE)?;
    let jobs = |archived: &Archived| -> Vec<f64> {
        NODES.iter().map(|node| archived.gauge(node, "sixfold_backup_jobs_total")).collect()
    };
    let before = jobs(&archived);
    // A clone has all its groups when its base is begun.
    archived.sixfold(&["volume", "clone", "main", "second"])?;
    archived.check_volume("second")?;
    let after = jobs(&archived);
    let uploaders = before.iter().zip(&after).filter(|(before, after)| after > before).count();
    // The two volumes' archivers are on two nodes at most.
    assert!(uploaders > 2, "{before:?} {after:?}\n{}", archived.cluster.logs());
    Ok(())
}

mod full {
    use tests::cluster::regions::Regions;

    use super::*;

    #[test]
    fn the_archivers_node_restarts_and_its_successor_is_lost_during_an_outage() -> Result<()> {
        if !tests::installed::minio() {
            return Ok(());
        }
        let mut archived = Archived::up()?;
        archived.minio.proxy().set_outage(Some(Outage::Silent));
        archived.write()?;
        for is_restarted in [true, false] {
            let node = archived.archiver()?.node;
            archived.cluster.kill(node.as_str(), "KILL")?;
            if is_restarted {
                archived.cluster.start(node.as_str())?;
            }
            archived.wait_for("a standby has the volume", || {
                Ok(Some(archived.archiver()?).filter(|status| status.node != node))
            })?;
            archived.client.batch_execute(NOISE)?;
        }
        archived.minio.proxy().set_outage(None);
        archived.check()?;
        archived.wait_for("the standbys have dropped their log", || {
            let held = NODES.map(|node| archived.gauge(node, "sixfold_backup_held_bytes"));
            Ok(held.iter().all(|bytes| *bytes < 1e6).then_some(()))
        })
    }

    #[test]
    fn the_log_is_archived_while_the_control_plane_hangs() -> Result<()> {
        if !tests::installed::minio() {
            return Ok(());
        }
        let mut archived = Archived::up()?;
        let (node, control) = (archived.archiver()?.node, archived.cluster.pid("control")?);
        let logged =
            |archived: &Archived| archived.gauge(node.as_str(), "sixfold_backup_log_bytes_total");
        let before = logged(&archived);
        tests::cluster::signal(control, libc::SIGSTOP);
        let written = ROUNDS.into_iter().try_for_each(|round| {
            archived.client.batch_execute(NOISE)?;
            let least = before + f64::from(round) * 1.9e6;
            archived.wait_for("it is archived", || Ok((logged(&archived) >= least).then_some(())))
        });
        tests::cluster::signal(control, libc::SIGCONT);
        written.and_then(|()| archived.check())
    }

    #[test]
    fn a_secondary_region_vouches_for_no_moment_whose_log_has_not_arrived() -> Result<()> {
        const WEST: usize = 1;
        let bucket = tempfile::tempdir()?;
        let backup = format!("--backup=file://{}", bucket.path().display());
        let regions = Regions::up(&["east", "west"], Options::with(&[&backup]))?;
        let mut writer = regions.writer(0)?;
        writer.batch_execute("create table numbers(n int)")?;
        let control = regions.control(WEST)?;
        let complete = || {
            anyhow::Ok(
                control.backup()?.archivers.pop().and_then(|status| status.complete_before_us),
            )
        };
        regions.wait_for("the secondary has a backup", complete)?;

        regions.wan.set_cut(true);
        writer.batch_execute("insert into numbers select generate_series(1, 20)")?;
        let micros = "select (extract(epoch from clock_timestamp()) * 1e6)::bigint";
        let committed: i64 = value(&mut writer, micros)?;
        let time: String = value(&mut writer, "select clock_timestamp()::text")?;
        for _ in 0..30 {
            assert!(complete()? < Some(committed), "it vouches for a commit that it lacks");
            std::thread::sleep(Duration::from_millis(200));
        }
        regions.wan.set_cut(false);

        let port = free_port_pair()?.to_string();
        let restore = ["restore", "--to-time", &time, "--name=past"];
        for arguments in [&restore[..], &["dev", "serve", "past", "--port", &port]] {
            let output = regions.try_sixfold(WEST, arguments)?;
            ensure!(output.status.success(), "{output:?}");
        }
        let count: i64 = value(&mut connect_to(port.parse()?)?, "select count(*) from numbers")?;
        assert_eq!(count, 20);
        Ok(())
    }

    #[test]
    fn an_old_primarys_backup_ends_at_the_failover() -> Result<()> {
        let bucket = tempfile::tempdir()?;
        let backup = format!("--backup=file://{}", bucket.path().display());
        let regions = Regions::up(&["east", "west"], Options::with(&[&backup]))?;
        let (east, now) = (&regions.cluster, || backup::Time::now().to_string());
        let restore =
            |name, time| east.try_sixfold(&["restore", "--name", name, "--to-time", time]);
        east.sixfold(&["snapshot", "create", "begun"])?;
        regions.wait_until_current(1, 1)?;
        regions.wan.set_cut(true);
        regions.writer(0)?.batch_execute("create table unreplicated()")?;
        let before = now();
        let failover =
            regions.try_sixfold(1, &["global", "failover", "--to=west", "--allow-data-loss"])?;
        ensure!(failover.status.success(), "{failover:?}");
        regions.writer(1)?.batch_execute("create table later()")?;
        let after = now();
        // East does not know, and backs up that moment too.
        east.sixfold(&["snapshot", "create", "apart"])?;

        east.kill("east", "KILL")?;
        let down = backup::Time::now().0;
        east.start("east")?;
        let complete = || {
            Ok(regions.control(0)?.backup()?.archivers.pop().and_then(|of| of.complete_before_us))
        };
        for _ in 0..30 {
            assert!(
                regions.wait_for("east archives", complete)? < down,
                "it vouches for its outage"
            );
            std::thread::sleep(Duration::from_millis(200));
        }

        regions.wan.set_cut(false);
        regions.wait_until_current(0, 2)?;
        east.sixfold(&["snapshot", "create", "rejoined"])?;
        // This one may wait for the new copy's first moment, and then has no advice.
        crate::backup::assert_refused(restore("after", &after)?, "cannot restore");
        crate::backup::assert_refused(restore("after", &after)?, "the region that took over");
        let restored = restore("before", &before)?;
        ensure!(restored.status.success(), "{restored:?}");
        Ok(())
    }
}
