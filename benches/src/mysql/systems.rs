//! What is known of a system that is measured, and Sixfold as one.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Arguments;
use super::clients::{Ports, Running, login, number_after, until};
use crate::sixfold::free_port_pair;

pub const SETTINGS: [&str; 2] = ["innodb_buffer_pool_size=512M", "max_connections=300"];

/// Where a running system takes clients, and its processes.
pub struct System {
    pub ports: Ports,
    /// Of the writer, of the replicas, and of the rest: storage nodes, router and control plane.
    pub pids: [Vec<u32>; 3],
}

pub struct Ours {
    _up: Running,
    pub binary: PathBuf,
    pub dir: PathBuf,
    pub ports: Ports,
    replicas: usize,
}

impl Ours {
    pub fn up(
        dir: PathBuf,
        arguments: &Arguments,
        replicas: usize,
        options: &[&str],
    ) -> Result<Ours> {
        let binary = arguments.files.binary()?;
        let port = free_port_pair()?;
        let mut up = Command::new(&binary);
        up.args(["dev", "up", "--engine=mysql", "--backup=off", &format!("--replicas={replicas}")])
            .args(options);
        up.args(arguments.engine_version.iter().map(|series| format!("--engine-version={series}")));
        up.arg(format!("--port={port}")).args(SETTINGS.map(|setting| format!("--set={setting}")));
        let mut up = Running(up.arg("--dir").arg(&dir).stdout(Stdio::piped()).spawn()?);
        let mut line = String::new();
        BufReader::new(up.0.stdout.take().context("piped")?).read_line(&mut line)?;
        ensure!(line.starts_with("ready: "), "dev up said `{line}`");
        let ours = Ours { _up: up, binary, dir, ports: Ports(port, port + 1), replicas };
        ours.wait_for_replicas().map(|()| ours)
    }

    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        let output =
            Command::new(&self.binary).args(arguments).arg("--dir").arg(&self.dir).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn ready(&self, role: &str) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.run(&["status", "--json"])?)?;
        let instances = status["instances"].as_array().context("instances")?.iter();
        Ok(instances
            .filter(|one| one["role"] == role && one["state"] == "ready")
            .cloned()
            .collect())
    }

    /// On a busy machine, the status can show no ready writer for a moment.
    fn writer(&self) -> Result<String> {
        until(|| {
            let writers = self.ready("writer")?;
            Ok(writers
                .first()
                .and_then(|one| one["name"].as_str())
                .context("no writer")?
                .to_owned())
        })
    }

    fn wait_for_replicas(&self) -> Result<()> {
        until(|| {
            std::thread::sleep(Duration::from_millis(200));
            (self.ready("replica")?.len() == self.replicas)
                .then_some(())
                .context("replicas are not ready")
        })
    }

    /// Each replica's own port.
    pub fn replica_ports(&self) -> Result<Vec<u16>> {
        self.wait_for_replicas()?;
        let port = |replica: &Value| replica["endpoint"].as_str()?.rsplit(':').next()?.parse().ok();
        self.ready("replica")?.iter().map(port).collect::<Option<_>>().context("no port")
    }

    pub fn system(&self) -> Result<System> {
        let status: Value = serde_json::from_str(&self.run(&["status", "--json"])?)?;
        let writer = self.writer()?;
        let mut pids = <[Vec<u32>; 3]>::default();
        for process in status["processes"].as_array().context("processes")? {
            let part = match process["role"].as_str() {
                _ if process["name"] == writer => 0,
                Some("compute") => 1,
                _ => 2,
            };
            pids[part].extend(process["pid"].as_u64().map(|pid| pid as u32));
        }
        Ok(System { ports: self.ports, pids })
    }

    /// Seconds from killing the writer until the next commit, and of those, the new writer's time to open the volume.
    pub fn failover(&self) -> Result<(f64, f64)> {
        let (old, begun) = (self.writer()?, Instant::now());
        self.run(&["dev", "kill", &old])?;
        until(|| Ok(login(self.ports.0)?.query("UPDATE sbtest.mark SET n = n + 1")?))?;
        let seconds = begun.elapsed().as_secs_f64();
        self.run(&["dev", "start", &old, "--no-wait"])?;
        self.wait_for_replicas()?;
        let log = fs::read_to_string(self.dir.join(format!("log/{}.log", self.writer()?)))?;
        let (_, line) = log.rsplit_once("ready for writes").context("the writer's log")?;
        Ok((seconds, number_after(line, " ms=")? / 1000.0))
    }
}
