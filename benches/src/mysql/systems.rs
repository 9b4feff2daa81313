//! The systems that are measured: Sixfold, and MariaDB with two semi-synchronous replicas.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::clients::{Ports, Running, login, number_after, output, until};
use crate::arguments::Files;
use crate::sixfold::free_port_pair;

const SETTINGS: [&str; 2] = ["innodb_buffer_pool_size=512M", "max_connections=300"];
const SEMI_SYNCHRONOUS: [&str; 8] = [
    "log_bin=binlog",
    "log_slave_updates=1",
    "binlog_format=ROW",
    "sync_binlog=1",
    "innodb_log_file_size=512M",
    "rpl_semi_sync_slave_enabled=1",
    "rpl_semi_sync_master_wait_point=AFTER_SYNC",
    "rpl_semi_sync_master_timeout=3600000",
];

/// Where a running system takes clients, and its processes.
pub struct System {
    pub ports: Ports,
    /// Of the writer, of the replicas, and of the rest: storage nodes, router and control plane.
    pub pids: [Vec<u32>; 3],
}

/// With a `sync_relay_log` of 1, a replica syncs every event before it acknowledges; 10000 is MariaDB's default.
pub fn stock(dir: &Path, sync_relay_log: u32) -> Result<(System, Vec<Running>)> {
    let (mut ports, mut servers) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let (data, port) =
            (format!("--datadir={}/stock-{sync_relay_log}-{id}", dir.display()), free_port_pair()?);
        let installer =
            ["--no-defaults", "--skip-test-db", "--auth-root-authentication-method=normal"];
        output(Command::new("mariadb-install-db").args(installer).arg(&data))?;
        let mut server = Command::new("/usr/sbin/mariadbd");
        server.args([
            "--no-defaults",
            "--user=root",
            "--bind-address=127.0.0.1",
            "--socket=s",
            &data,
        ]);
        server.args([format!("--port={port}"), format!("--server-id={id}")]);
        server.args(SETTINGS.iter().chain(&SEMI_SYNCHRONOUS).map(|setting| format!("--{setting}")));
        server.arg(format!("--sync-relay-log={sync_relay_log}"));
        servers.push(Running(server.stderr(Stdio::null()).spawn()?));
        let mut session = until(|| login(port))?;
        if let Some(writer) = ports.first() {
            let source =
                format!("master_host = '127.0.0.1', master_port = {writer}, master_user = 'root'");
            session.query(&format!(
                "CHANGE MASTER TO {source}, master_use_gtid = slave_pos; START SLAVE"
            ))?;
        } else {
            session.query("SET GLOBAL rpl_semi_sync_master_enabled = 1")?;
        }
        ports.push(port);
    }
    let mut writer = login(ports[0])?;
    until(|| {
        let clients = writer.query("SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'")?;
        (clients.get("Value") == Some("2")).then_some(()).context("no semi-synchronous replicas")
    })?;
    let mut writer: Vec<u32> = servers.iter().map(|server| server.0.id()).collect();
    let replicas = writer.split_off(1);
    let system = System { ports: Ports(ports[0], ports[1]), pids: [writer, replicas, Vec::new()] };
    servers.reverse();
    Ok((system, servers))
}

pub struct Ours {
    _up: Running,
    pub binary: PathBuf,
    pub dir: PathBuf,
    pub ports: Ports,
    replicas: usize,
}

impl Ours {
    pub fn up(dir: PathBuf, files: &Files, replicas: usize, options: &[&str]) -> Result<Ours> {
        let beside = std::env::current_exe()?.with_file_name("sixfold");
        let binary = files.sixfold().map_or(beside, Path::to_path_buf);
        let port = free_port_pair()?;
        let mut up = Command::new(&binary);
        up.args(["dev", "up", "--engine=mysql", "--backup=off", &format!("--replicas={replicas}")])
            .args(options);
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

    fn writer(&self) -> Result<String> {
        let writers = self.ready("writer")?;
        Ok(writers.first().and_then(|one| one["name"].as_str()).context("no writer")?.to_owned())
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
