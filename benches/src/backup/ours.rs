//! Sixfold with its built-in backup. It is watched through the nodes' metrics, since `backup status` makes requests.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::store::{BUCKET, Prefix};
use super::subject::{
    Positions, Sample, Scheduled, Setup, Subject, Timing, Visitor, memory_bytes, print_warnings_in,
};
use super::{free_port, wait_until};
use crate::sixfold::Sixfold;
use crate::system::{System as _, run};

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
const RESTORED: &str = "restored";
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The metric of the lag is rounded down to seconds, and renewed with each heartbeat.
const LAG_ERROR_SECONDS: f64 = 2.0;

pub struct Ours {
    cluster: Sixfold,
    /// Dropped after the cluster, which writes to it.
    prefix: Prefix,
    memory: String,
    is_on: bool,
    nodes: Vec<Node>,
}

struct Node {
    pid: u32,
    metrics_address: String,
}

/// What a node has at `/metrics`.
struct Metrics(String);

impl Node {
    fn metrics(&self) -> Result<Metrics> {
        let (mut stream, mut text) = (TcpStream::connect(&self.metrics_address)?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: sixfold\r\n\r\n")?;
        stream.read_to_string(&mut text)?;
        Ok(Metrics(text))
    }
}

impl Metrics {
    fn backup(&self, name: &str) -> Result<f64> {
        let start = format!("sixfold_backup_{name}{{");
        let line = self.0.lines().find(|line| line.starts_with(&start));
        let value = line.and_then(|line| line.rsplit(' ').next());
        Ok(value.with_context(|| format!("a node has no metric sixfold_backup_{name}"))?.parse()?)
    }
}

fn url(prefix: &Prefix) -> String {
    format!("s3://{BUCKET}/{}", prefix.name)
}

fn endpoint(prefix: &Prefix) -> String {
    format!("https://127.0.0.1:{}", prefix.proxy.port())
}

fn environment<'a>(endpoint: &'a str, memory: &'a str) -> [(&'a str, &'a str); 2] {
    [("AWS_ENDPOINT_URL", endpoint), ("SIXFOLD_NODE_MEMORY", memory)]
}

fn nodes(cluster: &Sixfold) -> Result<Vec<Node>> {
    let saved = std::fs::read(cluster.cluster_dir().join("dev.json"))?;
    let saved: Value = serde_json::from_slice(&saved)?;
    let node = |name: &&str| {
        let address = saved["http"][name].as_str().context("a node's address")?;
        Ok(Node { pid: cluster.node_pid(name)?, metrics_address: address.to_owned() })
    };
    NODES.iter().map(node).collect()
}

impl Ours {
    pub fn up(prefix: Prefix, setup: Setup, binary: Option<&Path>, memory_mb: u32) -> Result<Ours> {
        let (is_on, memory) = (setup.is_on_from_start, format!("{memory_mb}MB"));
        let location = if is_on { url(&prefix) } else { "off".to_owned() };
        let retention = format!("{}s", setup.retention.as_secs());
        let arguments = ["--backup", &location, "--backup-retention", &retention];
        let cluster =
            Sixfold::up_with(binary, &arguments, &environment(&endpoint(&prefix), &memory))?;
        Ok(Ours { nodes: nodes(&cluster)?, cluster, prefix, memory, is_on })
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.cluster.binary());
        command.args(arguments).arg("--dir").arg(self.cluster.cluster_dir());
        command.envs(environment(&endpoint(&self.prefix), &self.memory));
        command
    }

    /// The periods without a gap.
    fn intervals(&self) -> Result<Vec<Value>> {
        let status = run(&mut self.command(&["backup", "status", "--volume=main", "--json"]))?;
        let status: Value = serde_json::from_str(&status)?;
        Ok(status["volumes"][0]["intervals"].as_array().cloned().unwrap_or_default())
    }

    /// Runs `sixfold restore`, and returns its progress lines with their times.
    fn restore_volume(&self, time: &str) -> Result<Vec<String>> {
        let begun = Instant::now();
        let mut command = self.command(&["restore", "--name", RESTORED, "--to-time", time]);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stderr.take().context("piped")?).lines();
        let stamp = |line| format!("{:.2} s: {line}", begun.elapsed().as_secs_f64());
        let said: Vec<String> = lines.map_while(Result::ok).map(stamp).collect();
        ensure!(child.wait()?.success(), "the restore to {time} failed:\n{}", said.join("\n"));
        Ok(said)
    }
}

impl Subject for Ours {
    fn port(&self) -> u16 {
        self.cluster.port()
    }

    fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    fn is_log(&self, file: &Path) -> bool {
        file.strip_prefix(&self.prefix.path).is_ok_and(|key| key.iter().any(|name| name == "log"))
    }

    fn begin_backup(&mut self) -> Result<()> {
        if !self.is_on {
            let (location, endpoint) = (url(&self.prefix), endpoint(&self.prefix));
            let environment = environment(&endpoint, &self.memory);
            self.cluster.restart_with(&["--backup", &location], &environment)?;
            (self.nodes, self.is_on) = (nodes(&self.cluster)?, true);
        }
        wait_until("a moment is restorable", POLL_EVERY, || {
            Ok(self.intervals()?.last().is_some_and(|last| last["to_time"].is_string()))
        })?;
        self.catch_up()
    }

    fn back_up(&self, _: Scheduled) -> Result<()> {
        Ok(())
    }

    fn catch_up(&self) -> Result<()> {
        let begun = Instant::now();
        wait_until("the backup has caught up", POLL_EVERY, || {
            Ok(self.sample(&[])?.lag_seconds + LAG_ERROR_SECONDS <= begun.elapsed().as_secs_f64())
        })
    }

    fn sample(&self, _: &Positions) -> Result<Sample> {
        let mut sample = Sample::default();
        let (mut others, mut most_archived) = (Vec::new(), (0.0, 0));
        for (at, node) in self.nodes.iter().enumerate() {
            let metrics = node.metrics()?;
            sample.lag_seconds = sample.lag_seconds.max(metrics.backup("lag_seconds")?);
            // Standbys hold copies of the same log.
            sample.held_bytes = sample.held_bytes.max(metrics.backup("held_bytes")?);
            others.push(memory_bytes(node.pid, "VmHWM").context("a storage node has died")?);
            let archived = metrics.backup("log_bytes_total")?;
            if archived > most_archived.0 {
                most_archived = (archived, at);
            }
        }
        sample.memory_bytes = others.remove(most_archived.1);
        sample.others_memory_bytes = others.into_iter().reduce(f64::max);
        Ok(sample)
    }

    /// The counters also know the gaps that have expired.
    fn gaps(&self) -> Result<Option<u64>> {
        let counters = self.nodes.iter().map(|node| node.metrics()?.backup("gaps_total"));
        let counted = counters.sum::<Result<f64>>()? as u64;
        Ok(Some(counted.max(self.intervals()?.len().saturating_sub(1) as u64)))
    }

    fn restore(&self, time: &str, visit: Visitor<'_>) -> Result<Vec<String>> {
        let (port, begun) = (free_port()?, Instant::now());
        let said = self.restore_volume(time)?;
        let command = begun.elapsed();
        run(&mut self.command(&["dev", "serve", RESTORED, "--port", &port.to_string()]))?;
        visit(port, Timing { command, start: begun.elapsed() - command })?;
        run(&mut self.command(&["dev", "serve", RESTORED, "--stop"]))?;
        run(&mut self.command(&["volume", "delete", RESTORED, "--force"]))?;
        Ok(said)
    }

    fn print_warnings(&self) {
        print_warnings_in(&self.cluster.cluster_dir().join("log"));
    }
}
