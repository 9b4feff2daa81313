//! A local cluster that either build runs with `sixfold dev up`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to, free_port_pair, signal, wait_for_exit};

use super::{Build, Cluster, list};

/// Ports for the endpoints that a cluster stopped in `dir` has not given to its other processes.
fn port_beside(dir: &Path) -> Result<u16> {
    let saved = std::fs::read_to_string(dir.join("dev.json")).unwrap_or_default();
    loop {
        let port = free_port_pair()?;
        if [port, port + 1].iter().all(|port| !saved.contains(&port.to_string())) {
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

    pub fn connect(&self) -> Result<Client> {
        connect_to(self.port)
    }

    /// The address of a process in one of the tables of `dev.json`.
    pub fn address(&self, table: &str, name: &str) -> Result<String> {
        let saved: Value = serde_json::from_slice(&std::fs::read(self.dir.join("dev.json"))?)?;
        Ok(saved[table][name].as_str().context("an address in dev.json")?.to_owned())
    }

    /// Sends SIGKILL to every process; none gets to shut down.
    pub fn crash(mut self) -> Result<()> {
        let status = self.json("status")?;
        let processes = list(&status["processes"]).iter().chain(list(&status["instances"]));
        let pids = processes.flat_map(|one| [&one["daemon_pid"], &one["pid"]]);
        signal(self.up.id(), libc::SIGSTOP);
        for pid in pids.filter_map(Value::as_u64) {
            signal(u32::try_from(pid)?, libc::SIGKILL);
        }
        self.up.kill()?;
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
