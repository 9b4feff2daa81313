//! A local cluster that either build runs with `sixfold dev up`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::endpoints::Endpoint;
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, connect_to, free_port_pairs, signal, wait_for_exit};

use super::{Build, Cluster, list};

/// How far a second region's endpoints are from the first's.
pub const REGION_PORTS: u16 = 100;

/// Changes a text in the `dev.json` of a stopped cluster.
pub fn edit_saved(dir: &Path, key: &str, value: &str) -> Result<()> {
    let mut saved: Value = serde_json::from_slice(&std::fs::read(dir.join("dev.json"))?)?;
    saved[key] = value.into();
    Ok(std::fs::write(dir.join("dev.json"), format!("{saved:#}\n"))?)
}

/// Ports for the endpoints that a cluster stopped in `dir` has not given to its other processes.
fn port_beside(dir: &Path) -> Result<u16> {
    let read = |file| std::fs::read_to_string(dir.join(file)).unwrap_or_default();
    let saved = read("dev.json") + &read("regions/west/dev.json");
    loop {
        let port = free_port_pairs(2)?;
        let ports = [0, 1, REGION_PORTS, REGION_PORTS + 1].map(|offset| port + offset);
        if ports.iter().all(|port| !saved.contains(&port.to_string())) {
            return Ok(port);
        }
    }
}

/// Stopped when dropped.
pub struct Dev {
    build: Build,
    dir: PathBuf,
    port: u16,
    up: Child,
}

impl Dev {
    /// Starts or resumes the cluster in `dir`, and waits until it takes writes.
    pub fn up(build: &Build, dir: &Path, arguments: &[&str]) -> Result<Dev> {
        let (port, log) = (port_beside(dir)?, dir.with_extension("log"));
        let output = File::create(&log)?;
        let mut command = build.command();
        command.args(["dev", "up", "--port", &port.to_string(), "--dir"]).arg(dir).args(arguments);
        let up = command.stdout(output.try_clone()?).stderr(output).spawn()?;
        let mut dev = Dev { build: build.clone(), dir: dir.to_owned(), port, up };
        let started = Instant::now();
        loop {
            let said = std::fs::read_to_string(&log)?;
            if said.lines().any(|line| line.starts_with("ready: ")) {
                return Ok(dev);
            }
            let goes_on = dev.up.try_wait()?.is_none() && started.elapsed() < PATIENCE;
            ensure!(goes_on, "dev up did not get ready: {said}\n{}", dev.logs());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The port of the writer endpoint.
    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn connect(&self) -> Result<Client> {
        connect_to(self.port)
    }

    /// An endpoint of one of its clusters, at its first address.
    pub fn endpoint(&self, cluster: &str, name: &str) -> Result<Endpoint> {
        let shown = self.json(&format!("cluster show {cluster}"))?;
        let found = list(&shown["endpoints"]).iter().find(|endpoint| endpoint["name"] == name);
        let address = found.and_then(|endpoint| endpoint["addresses"][0].as_str());
        Ok(Endpoint(address.with_context(|| format!("no endpoint {name} in {shown}"))?.parse()?))
    }

    /// Takes a snapshot, once the archiver has created the backup.
    pub fn snapshot(&self, name: &str) -> Result<()> {
        eventually(|| self.sixfold(&format!("snapshot create {name}"))).map(drop)
    }

    /// The address of a process in one of the tables of `dev.json`.
    pub fn address(&self, table: &str, name: &str) -> Result<String> {
        let saved: Value = serde_json::from_slice(&std::fs::read(self.dir.join("dev.json"))?)?;
        Ok(saved[table][name].as_str().context("an address in dev.json")?.to_owned())
    }

    /// Sends SIGKILL to every process; none gets to shut down.
    pub fn crash(mut self) -> Result<()> {
        // `dev up` adopts orphans, so all are its descendants. Each is suspended first, so that it sees no other end.
        let (mut found, mut next) = (vec![self.up.id()], 0);
        while let Some(&pid) = found.get(next) {
            signal(pid, libc::SIGSTOP);
            for thread in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten() {
                let children = std::fs::read_to_string(thread?.path().join("children"));
                let children = children.unwrap_or_default();
                found.extend(children.split_whitespace().flat_map(str::parse::<u32>));
            }
            next += 1;
        }
        found.into_iter().rev().for_each(|pid| signal(pid, libc::SIGKILL));
        Ok(self.up.wait().map(drop)?)
    }
}

impl Cluster for Dev {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.build.command();
        command.args(arguments).arg("--dir").arg(&self.dir);
        command
    }

    fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn http_address(&self, name: &str) -> Result<String> {
        self.address("http", name)
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if matches!(self.up.try_wait(), Ok(None)) {
            signal(self.up.id(), libc::SIGTERM);
            if let Err(error) = wait_for_exit(&mut self.up, PATIENCE) {
                eprintln!("stopping dev up: {error:#}");
            }
        }
    }
}
