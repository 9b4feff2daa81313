//! A cluster as on hosts of its own: three control processes over etcd, seven storage nodes, each started by its
//! own command line. Everything is killed when this is dropped.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{PATIENCE, free_port_pair, open_to_everyone, signal, sixfold_binary};
use crate::{Clocks, Etcd};

/// The control processes.
pub const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
/// The storage nodes: one zone has a third.
pub const NODES: [&str; 7] = ["a1", "a2", "a3", "b1", "b2", "c1", "c2"];

/// See the module's description.
pub struct Deployment {
    /// What the control processes keep their records in.
    pub etcd: Etcd,
    dir: tempfile::TempDir,
    /// Where the control processes listen.
    controls: BTreeMap<&'static str, String>,
    running: BTreeMap<&'static str, Child>,
    /// Those of its processes, where they are not this machine's.
    clocks: Option<Clocks>,
}

impl Deployment {
    /// Starts it.
    ///
    /// # Errors
    /// When something cannot be started.
    pub fn start() -> Result<Deployment> {
        Deployment::start_by(None)
    }

    /// Starts it with clocks of their own.
    ///
    /// # Errors
    /// As [`Deployment::start`].
    pub fn start_by(clocks: Option<Clocks>) -> Result<Deployment> {
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        let address = |name| Ok((name, format!("127.0.0.1:{}", free_port_pair()?)));
        let controls = CONTROLS.into_iter().map(address).collect::<Result<_>>()?;
        let etcd = Etcd::start()?;
        let running = BTreeMap::new();
        let mut deployment = Deployment { etcd, dir, controls, running, clocks };
        CONTROLS.into_iter().chain(NODES).try_for_each(|name| deployment.launch(name))?;
        deployment.wait_until("every node is known", |status| {
            let processes = status["processes"].as_array();
            processes.is_some_and(|all| all.len() == 1 + NODES.len())
        })?;
        Ok(deployment)
    }

    /// Starts a process (again), on the same directory.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn launch(&mut self, name: &'static str) -> Result<()> {
        let mut command = Command::new(sixfold_binary());
        match self.controls.get(name) {
            Some(address) => command
                .args(["control", "--listen", address, "--etcd", &self.etcd.endpoints()])
                .args(["--replace-after", "600"]),
            None => command
                .args(["node", "--name", name, "--az", &name[..1], "--listen", "127.0.0.1:0"])
                .args(["--control", &self.control()]),
        };
        command.envs(self.environment(name)?).envs(super::speed::node_environment());
        let log = File::options().create(true).append(true).open(self.log(name))?;
        let child = command
            .arg("--dir")
            .arg(self.dir.path().join(name))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {name}"))?;
        self.running.insert(name, child);
        Ok(())
    }

    fn log(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    /// What `--control` takes.
    #[must_use]
    pub fn control(&self) -> String {
        self.controls.values().cloned().collect::<Vec<_>>().join(",")
    }

    /// What a process of this name needs in its environment to have its own clock.
    ///
    /// # Errors
    /// As [`Clocks::set`].
    pub fn environment(&self, name: &str) -> Result<Vec<(&'static str, PathBuf)>> {
        self.clocks.as_ref().map_or(Ok(Vec::new()), |clocks| clocks.environment(name))
    }

    /// Puts a process's wall clock off by so many seconds, if it has one of its own.
    ///
    /// # Errors
    /// As [`Clocks::set`].
    pub fn set_clock(&self, name: &str, seconds: i64) -> Result<()> {
        self.clocks.as_ref().map_or(Ok(()), |clocks| clocks.set(name, seconds))
    }

    /// The control process that leads, once there is one that runs.
    ///
    /// # Errors
    /// When there is none for [`PATIENCE`].
    pub fn leader(&self) -> Result<&'static str> {
        let (store, started) = (self.etcd.store("/sixfold")?, Instant::now());
        loop {
            let found =
                store.read("leader").ok().and_then(|mut found| found.records.remove("leader"));
            let is_it = |(_, address): &(&&str, &String)| {
                found.as_ref().is_some_and(|one| one.value == **address)
            };
            let leader = self.controls.iter().find(is_it).map(|(name, _)| *name);
            if let Some(leader) = leader.filter(|leader| self.running.contains_key(leader)) {
                return Ok(leader);
            }
            ensure!(started.elapsed() < PATIENCE, "nobody leads\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Sends a process a signal.
    ///
    /// # Errors
    /// When it does not run.
    pub fn signal(&self, name: &str, what: i32) -> Result<()> {
        let child = self.running.get(name).with_context(|| format!("{name} does not run"))?;
        signal(child.id(), what);
        Ok(())
    }

    /// Kills a process at once.
    ///
    /// # Errors
    /// When it does not run.
    pub fn kill(&mut self, name: &str) -> Result<()> {
        self.signal(name, libc::SIGKILL)?;
        let mut child = self.running.remove(name).context("it runs")?;
        child.wait().context("wait for its end").map(drop)
    }

    /// `sixfold ARGUMENTS --control LIST`, to be run.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(sixfold_binary());
        command.args(arguments).args(["--control", &self.control()]).stdin(Stdio::null());
        command
    }

    /// Runs `sixfold ARGUMENTS --control LIST` to its end.
    ///
    /// # Errors
    /// When it cannot be run.
    pub fn try_sixfold(&self, arguments: &[&str]) -> Result<Output> {
        self.command(arguments).output().context("run sixfold")
    }

    /// Waits until `condition` of `sixfold status --json` holds.
    ///
    /// # Errors
    /// When it does not for [`PATIENCE`].
    pub fn wait_until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let started = Instant::now();
        loop {
            let output = self.try_sixfold(&["status", "--json"])?;
            let status = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
            if condition(&status) {
                return Ok(status);
            }
            let said = String::from_utf8_lossy(&output.stderr);
            ensure!(
                started.elapsed() < PATIENCE,
                "waited in vain until {what}; status {status:#}\n{said}\n{}",
                self.logs()
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// The ends of the processes' logs, for a failure's message.
    #[must_use]
    pub fn logs(&self) -> String {
        let tail = |name: &&str| {
            let log = std::fs::read_to_string(self.log(name)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().rev().take(12).collect();
            format!("--- {name}\n{}\n", lines.into_iter().rev().collect::<Vec<_>>().join("\n"))
        };
        CONTROLS.iter().chain(&NODES).map(tail).collect()
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        for (name, child) in &mut self.running {
            signal(child.id(), libc::SIGKILL);
            if let Err(error) = child.wait() {
                eprintln!("waiting for {name}: {error}");
            }
        }
    }
}
