//! A panic in backup, replication, metrics or DNS stops only that job, and one in the store stops the node (`telemetry`
//! T260). Only a debug build has the points at which these tests cause them.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, free_port_pair, open_to_everyone, sixfold_binary};
use tests::hard::{run, value};
use tests::metrics::{metric, metric_in};
use tests::{Cluster, Ledger, Options};

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
const VARIABLE: &str = "SIXFOLD_TEST_PANICS";

/// The directory of the points that panic.
struct Points(TempDir);

impl Points {
    fn new() -> Result<Points> {
        ensure!(cfg!(debug_assertions), "a release build has no points to inject panics at");
        let dir = tempfile::tempdir()?;
        open_to_everyone(dir.path())?;
        Ok(Points(dir))
    }

    fn options(&self, arguments: &[&str]) -> Options {
        let environment = vec![(VARIABLE.to_owned(), self.0.path().display().to_string())];
        Options { environment, ..Options::with(arguments) }
    }

    /// Everything that passes this point panics while `work` runs.
    fn during(&self, point: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        fs::write(self.0.path().join(point), "")?;
        work().with_context(|| format!("with panics at {point}"))?;
        Ok(fs::remove_file(self.0.path().join(point))?)
    }
}

/// Waits until the output of `doctor --json` has a failure of this job at this point.
fn doctor_names(
    doctor: impl Fn() -> Result<std::process::Output>,
    job: &str,
    point: &str,
) -> Result<()> {
    eventually(|| {
        let report: Value = serde_json::from_slice(&doctor()?.stdout)?;
        let names = |finding: &Value| {
            let message = finding["message"].as_str().unwrap_or_default();
            (finding["check"] == "jobs" && finding["level"] == "failure")
                && message.contains(&format!("its {job} job"))
                && message.ends_with(&format!("injected panic at {point}"))
        };
        ensure!(report["findings"].as_array().context("findings")?.iter().any(names), "{report:#}");
        Ok(())
    })
}

fn pids(cluster: &Cluster) -> Result<Vec<u32>> {
    NODES.iter().map(|node| cluster.pid(node)).collect()
}

fn panics(cluster: &Cluster, node: &str, job: &str) -> Result<f64> {
    metric_in(&cluster.data_dir(), node, "sixfold_job_panics_total", job)
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build: make test-suite SUITE=debug")]
fn backup_and_metrics_are_retried_while_commits_go_on_and_the_store_stops_its_node() -> Result<()> {
    let points = Points::new()?;
    let bucket = tempfile::tempdir()?;
    open_to_everyone(bucket.path())?;
    let url = format!("file://{}/backup", bucket.path().display());
    let cluster = Cluster::up(points.options(&["--backup", &url]))?;
    let doctor = || cluster.try_sixfold(&["doctor", "--json"]);
    let mut client = cluster.connect()?;
    Ledger::create(&mut client)?;
    run(&mut client, "create table marks(point text)")?;
    cluster.sixfold(&["snapshot", "create", "before"])?;
    let (before, ledger) = (pids(&cluster)?, Ledger::start(cluster.writer_port(), 0, 1).paced());

    for point in ["backup-request", "backup-archiver", "backup-agent"] {
        points.during(point, || {
            client.execute("insert into marks values ($1)", &[&point])?;
            doctor_names(doctor, "backup", point)?;
            ledger.wait_for_progress(5, PATIENCE)
        })?;
    }
    let counts: Result<f64> = NODES.iter().map(|node| panics(&cluster, node, "backup")).sum();
    assert!(counts? >= 3.0);

    points.during("metrics", || {
        assert!(panics(&cluster, "a1", "metrics")? >= 1.0);
        metric(&cluster, "a1", "sixfold_node_batches_total").expect_err("it is stopped");
        doctor_names(doctor, "metrics", "metrics")
    })?;
    eventually(|| metric(&cluster, "a1", "sixfold_node_batches_total"))?;

    cluster.sixfold(&["snapshot", "create", "after"])?;
    cluster.sixfold(&["restore", "--name=restored", "--snapshot=after"])?;
    let mut restored = crate::backup::serve(&cluster, "restored")?;
    assert_eq!(value::<i64>(&mut restored, "select count(*) from marks")?, 3);
    assert_eq!(pids(&cluster)?, before, "a node was restarted");

    // The metrics job is inside the store.
    points.during(&format!("store.{}", before[0]), || {
        panics(&cluster, "a1", "metrics").expect_err("the node ends");
        eventually(|| {
            let status =
                fs::read_to_string(format!("/proc/{}/stat", before[0])).unwrap_or_default();
            ensure!(status.is_empty() || status.contains(") Z "), "it runs");
            Ok(())
        })
    })?;
    ledger.wait_for_progress(5, PATIENCE)?;
    ledger.stop().verify(&mut client).map(drop)
}

struct NameServer(Child);

impl Drop for NameServer {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build: make test-suite SUITE=debug")]
fn the_name_server_outlives_panics_in_a_query_and_in_following_the_names() -> Result<()> {
    const SOA: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x02db\x04test\0\0\x06\0\x01";
    let points = Points::new()?;
    let (dir, port) = (tempfile::tempdir()?, free_port_pair()?);
    let [listen, http] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    // A control plane that hangs up.
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let control = listener.local_addr()?.to_string();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    let mut command = Command::new(sixfold_binary());
    command.args(["dns", "--domain=db.test", "--servers=127.0.0.1", "--listen", &listen]);
    command.args(["--http", &http, "--control", &control, "--dir"]).arg(dir.path());
    let _server = NameServer(command.env(VARIABLE, points.0.path()).stderr(Stdio::null()).spawn()?);
    let ask = || -> Result<usize> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        socket.send_to(SOA, &listen)?;
        Ok(socket.recv(&mut [0; 512])?)
    };
    let reports = |point: &str| {
        let (mut stream, mut text) = (TcpStream::connect(&http)?, String::new());
        stream.write_all(b"GET /jobs HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut text)?;
        ensure!(text.contains(&format!("injected panic at {point}")), "{text}");
        Ok(())
    };
    eventually(ask)?;
    points.during("dns-query", || {
        ask().expect_err("no response");
        eventually(|| reports("dns-query"))
    })?;
    points.during("dns-names", || {
        eventually(|| reports("dns-names"))?;
        eventually(ask).map(drop)
    })
}

mod full {
    use tests::cluster::regions::Regions;

    use super::*;

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "needs a debug build: make test-suite SUITE=debug")]
    fn replication_is_retried_on_both_sides_while_commits_go_on() -> Result<()> {
        let points = Points::new()?;
        let regions = Regions::up(&["east", "west"], points.options(&[]))?;
        let mut writer = regions.writer(0)?;
        run(&mut writer, "create table marks(point text)")?;
        let before = pids(&regions.cluster)?;
        for (region, point) in
            ["replication-source", "replication-follower"].into_iter().enumerate()
        {
            points.during(point, || {
                doctor_names(
                    || regions.try_sixfold(region, &["doctor", "--json"]),
                    "replication",
                    point,
                )?;
                Ok(writer.execute("insert into marks values ($1)", &[&point]).map(drop)?)
            })?;
            let count = (region + 1).to_string();
            regions.wait_for_replica(1, "select count(*)::text from marks", &count)?;
        }
        assert_eq!(pids(&regions.cluster)?, before, "a node was restarted");
        Ok(())
    }
}
