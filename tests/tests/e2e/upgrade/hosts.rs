//! A deployment over etcd in which each process has its own command line, and so its own build.
//!
//! Processes are named by role and zone: `control-a`, `a1`, `a2`, `db-a`, `router-a`, and so on.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context as _, Result};
use postgres::Client;
use tests::Etcd;
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, connect_to, free_port_pair, signal, wait_for_exit};

use super::{Build, Cluster, NODES};

pub const ZONES: [&str; 3] = ["a", "b", "c"];
pub const ETCD_PREFIX: &str = "/sixfold";
const PORTS_FILE: &str = "ports.json";

/// Every process is killed when this is dropped.
pub struct Hosts {
    pub etcd: Etcd,
    /// The build of operators' commands.
    pub cli: Build,
    /// `--log-retain` of the nodes that are started from now on.
    pub log_retain: &'static str,
    /// `--backup` of the control processes that are started from now on.
    pub backup: Option<String>,
    dir: PathBuf,
    /// Each process also has the next port, for its metrics.
    ports: BTreeMap<String, u16>,
    running: BTreeMap<String, Child>,
}

impl Hosts {
    /// Starts an empty etcd and nothing else. Processes that have run in `dir` keep their ports if they can.
    pub fn new(cli: &Build, dir: &Path) -> Result<Hosts> {
        std::fs::create_dir_all(dir.join("log"))?;
        std::fs::write(dir.join("pg_hba.conf"), "host all all 127.0.0.1/32 trust\n")?;
        let etcd = Etcd::start()?;
        let before: BTreeMap<String, u16> = match std::fs::read(dir.join(PORTS_FILE)) {
            Ok(text) => serde_json::from_slice(&text)?,
            Err(_) => BTreeMap::new(),
        };
        let roles = ["control", "db", "router"].map(|role| ZONES.map(|az| format!("{role}-{az}")));
        let (mut ports, mut held) = (BTreeMap::new(), Vec::new());
        for name in roles.into_iter().flatten().chain(NODES.map(str::to_owned)) {
            let bind = |port| [port, port + 1].map(|port| TcpListener::bind(("127.0.0.1", port)));
            let old = before.get(&name).copied().filter(|old| bind(*old).iter().all(Result::is_ok));
            let port = old.map_or_else(free_port_pair, Ok)?;
            held.push(bind(port));
            ports.insert(name, port);
        }
        std::fs::write(dir.join(PORTS_FILE), serde_json::to_vec(&ports)?)?;
        let (cli, dir) = (cli.clone(), dir.to_owned());
        Ok(Hosts {
            etcd,
            cli,
            log_retain: "4MB",
            backup: None,
            dir,
            ports,
            running: BTreeMap::new(),
        })
    }

    pub fn port(&self, name: &str) -> u16 {
        self.ports[name]
    }

    fn address(&self, name: &str) -> String {
        format!("127.0.0.1:{}", self.port(name))
    }

    fn control(&self) -> String {
        ZONES.map(|az| self.address(&format!("control-{az}"))).join(",")
    }

    /// Starts a process. `db-c` is started as the writer, the other instances as replicas.
    pub fn start(&mut self, build: &Build, name: &str) -> Result<()> {
        let (address, http) = (self.address(name), self.http_address(name)?);
        let (role, az) = name.split_once('-').unwrap_or(("node", &name[..1]));
        let mut command = build.command();
        match role {
            "control" => command
                .args(["control", "--listen", &address, "--etcd"])
                .arg(self.etcd.endpoints())
                .args(self.backup.iter().flat_map(|url| ["--backup", url])),
            "router" => command.args(["router", "--writer", &address]),
            "db" => command
                .args(["compute", "--name", name, "--az", az, "--group-size", "8MB"])
                .args(["--role", if az == "c" { "writer" } else { "replica" }])
                .args(["--set", super::data::SETTING, "--port", &self.port(name).to_string()])
                .arg("--hba")
                .arg(self.dir.join("pg_hba.conf")),
            _ => command
                .args(["node", "--name", name, "--az", az, "--listen", &address])
                .args(["--log-retain", self.log_retain]),
        };
        if role != "control" {
            command.args(["--control", &self.control(), "--http", &http]);
        }
        if role != "router" {
            command.arg("--dir").arg(self.dir.join(name));
        }
        self.spawn(command, name)
    }

    /// Starts a writer of another volume on the port of `db-a`. The process has the volume's name.
    pub fn serve(&mut self, build: &Build, volume: &str) -> Result<Client> {
        let (port, mut command) = (self.port("db-a"), build.command());
        command.args(["compute", "--name", volume, "--volume", volume, "--az", "a"]);
        command.args(["--port", &port.to_string(), "--control", &self.control()]);
        command.args(["--http", &self.http_address("db-a")?]);
        command.arg("--hba").arg(self.dir.join("pg_hba.conf"));
        command.arg("--dir").arg(self.dir.join(volume));
        self.spawn(command, volume)?;
        eventually(|| connect_to(port)).with_context(|| self.logs())
    }

    fn spawn(&mut self, mut command: Command, name: &str) -> Result<()> {
        let log = self.log_dir().join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.running.insert(name.to_owned(), child);
        Ok(())
    }

    /// Starts one control process, the nodes and the writer.
    pub fn start_database(&mut self, build: &Build) -> Result<()> {
        ["control-a"].iter().chain(&NODES).try_for_each(|name| self.start(build, name))?;
        self.wait_for("node list", "six nodes are up", |listed| {
            super::list(&listed["nodes"]).iter().filter(|node| node["state"] == "up").count() == 6
        })?;
        self.start(build, "db-c")?;
        self.wait_for_instance("db-c", "writer").map(drop)
    }

    /// Stops a process as its service manager would.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        let child = self.running.get_mut(name).with_context(|| format!("{name} does not run"))?;
        signal(child.id(), libc::SIGTERM);
        wait_for_exit(child, PATIENCE)?;
        self.running.remove(name);
        Ok(())
    }

    pub fn wipe(&self, name: &str) -> Result<()> {
        Ok(std::fs::remove_dir_all(self.dir.join(name))?)
    }

    /// Sends SIGKILL to every process but etcd.
    pub fn crash(&mut self) {
        for (name, mut child) in std::mem::take(&mut self.running) {
            let pid_file =
                std::fs::read_to_string(self.dir.join(&name).join("pgdata/postmaster.pid"));
            if let Some(pid) = pid_file.ok().and_then(|text| text.lines().next()?.parse().ok()) {
                signal(pid, libc::SIGKILL);
            }
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                eprintln!("killing {name}: {error}");
            }
        }
    }
}

impl Cluster for Hosts {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.cli.command();
        command.args(arguments).args(["--control", &self.control()]);
        command
    }

    fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn http_address(&self, name: &str) -> Result<String> {
        Ok(format!("127.0.0.1:{}", self.port(name) + 1))
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.crash();
    }
}
