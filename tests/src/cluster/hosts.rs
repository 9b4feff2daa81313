//! A cluster as `docs/deploy/without-agents.md` sets it up: three hosts with addresses of their own, each role started from the
//! example configuration in `deploy`, and clients on a fourth. Everything ends when this is dropped.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use postgres::{Client, NoTls};
use serde_json::Value;

use crate::cluster::{PATIENCE, open_to_everyone, signal, sixfold_binary, wait_for_exit};
use crate::{Namespaces, SmallDisk};

/// The hosts, each a zone of its own: the first is the one that the examples are written for.
pub const HOSTS: [&str; 3] = ["host1", "host2", "host3"];
/// Where clients are.
const CLIENTS: &str = "clients";
const ADDRESSES: [(&str, &str); 4] =
    [("host1", "10.0.0.1"), ("host2", "10.0.0.2"), ("host3", "10.0.0.3"), (CLIENTS, "10.0.0.9")];
/// What runs on each host, in the order of its start, by the name of its file.
const SERVICES: [&str; 6] = ["etcd", "control", "node-1", "node-2", "compute", "router"];
const PASSWORD: &str = "a password";

/// See the module's description.
pub struct Hosts {
    /// Dropped first: whatever runs there ends with it.
    pub network: Namespaces,
    /// The first host's disk for data and logs, if it has one of its own. etcd is not on it.
    pub disk: Option<SmallDisk>,
    dir: tempfile::TempDir,
    running: BTreeMap<(&'static str, &'static str), Child>,
}

impl Hosts {
    /// Starts everything and waits until the first host's database takes writes and the others follow it. None
    /// where there can be no hosts.
    ///
    /// # Errors
    /// When something cannot be started.
    pub fn start() -> Result<Option<Hosts>> {
        Hosts::start_on(false)
    }

    /// The same with [`Hosts::disk`].
    ///
    /// # Errors
    /// As [`Hosts::start`].
    pub fn start_with_disk() -> Result<Option<Hosts>> {
        Hosts::start_on(true)
    }

    fn start_on(has_disk: bool) -> Result<Option<Hosts>> {
        if !crate::installed::program("etcd") {
            return Ok(None);
        }
        let Some(network) = Namespaces::new(&ADDRESSES) else { return Ok(None) };
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        let mut hosts = Hosts { network, disk: None, dir, running: BTreeMap::new() };
        HOSTS.into_iter().try_for_each(|host| hosts.configure(host))?;
        if has_disk {
            hosts.disk = SmallDisk::mount_at(Some(&hosts.lib("host1")), "ext4", 2048)?;
            if hosts.disk.is_none() {
                return Ok(None);
            }
        }
        for service in SERVICES {
            for host in HOSTS {
                hosts.launch(host, service)?;
                if (host, service) == ("host1", "compute") {
                    hosts.wait_until("host1 writes", |status| is(status, "db1", "writer"))?;
                }
            }
        }
        hosts.wait_until("the others follow", |status| {
            is(status, "db2", "replica") && is(status, "db3", "replica")
        })?;
        hosts.create_user()?;
        Ok(Some(hosts))
    }

    /// Writes a host's files as the guide tells, for directories of its own.
    fn configure(&self, host: &'static str) -> Result<()> {
        let etc = self.etc(host);
        let number = host.trim_start_matches("host");
        let mut for_host = Command::new(deploy().join("for-host"));
        for_host.env("SIXFOLD", sixfold_binary()).env("SIXFOLD_CERTS", self.dir.path().join("tls"));
        let written = for_host.args([number, zone(host)]).arg(&etc).status();
        ensure!(written.context("run deploy/for-host")?.success(), "no files for {host}");
        open_to_everyone(&self.dir.path().join(host))?;
        std::fs::create_dir_all(self.lib(host))?;
        open_to_everyone(&self.lib(host))?;
        let (own_etc, own_lib) = (etc.display().to_string(), self.lib(host).display().to_string());
        for entry in std::fs::read_dir(&etc)? {
            let path = entry?.path();
            let text = std::fs::read_to_string(&path)?;
            let text = text.replace("/etc/sixfold", &own_etc).replace("/var/lib/sixfold", &own_lib);
            std::fs::write(&path, text)?;
        }
        Ok(())
    }

    fn etc(&self, host: &str) -> PathBuf {
        self.dir.path().join(host).join("etc")
    }

    fn lib(&self, host: &str) -> PathBuf {
        self.dir.path().join(host).join("lib")
    }

    /// Starts a service (again).
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn launch(&mut self, host: &'static str, service: &'static str) -> Result<()> {
        let mut command = match service {
            "etcd" => self.etcd(host)?,
            _ => {
                let role = service.split('-').next().unwrap_or(service);
                let mut command = self.network.command(host, sixfold_binary());
                command.envs(super::speed::node_environment()).arg(role).arg("--config");
                command.arg(self.file(host, service));
                if service == "compute" {
                    // Three of them share this machine.
                    command.args(["--set", "shared_buffers=32MB"]);
                }
                command
            }
        };
        let log = File::options().create(true).append(true).open(self.log(host, service))?;
        command.stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("start {service} on {host}"))?;
        self.running.insert((host, service), child);
        Ok(())
    }

    fn file(&self, host: &str, service: &str) -> PathBuf {
        let name = service.replace("node-", &format!("node-{}", zone(host)));
        self.etc(host).join(format!("{name}.toml"))
    }

    fn etcd(&self, host: &str) -> Result<Command> {
        let mut command = self.network.command(host, "etcd");
        let settings = std::fs::read_to_string(self.etc(host).join("etcd.env"))?;
        command.envs(settings.lines().filter_map(|line| line.split_once('=')));
        command.env("ETCD_DATA_DIR", self.dir.path().join(host).join("etcd"));
        Ok(command)
    }

    /// Stores so many bytes under a key of its own, through a host's etcd member.
    ///
    /// # Errors
    /// When etcd has not committed that within three seconds.
    pub fn put_in_etcd(&self, host: &str, bytes: usize) -> Result<()> {
        let settings = std::fs::read_to_string(self.etc(host).join("etcd.env"))?;
        let setting = |name: &str| {
            let mut pairs = settings.lines().filter_map(|line| line.split_once('='));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value).context("a setting")
        };
        let mut curl = self.network.command(host, "curl");
        curl.args(["--fail", "--silent", "--show-error", "--noproxy", "*", "--max-time", "3"]);
        for (option, file) in [("--cacert", "TRUSTED_CA"), ("--cert", "CERT"), ("--key", "KEY")] {
            curl.args([option, setting(&format!("ETCD_{file}_FILE"))?]);
        }
        let put = serde_json::json!({"key": "dGVzdA==", "value": "AAAA".repeat(bytes / 3)});
        let url = format!("{}/v3/kv/put", setting("ETCD_ADVERTISE_CLIENT_URLS")?);
        let output = curl.args(["--data", &put.to_string(), &url]).output().context("run curl")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn log(&self, host: &str, service: &str) -> PathBuf {
        let directory = if service == "etcd" { self.dir.path().join(host) } else { self.lib(host) };
        directory.join(format!("{service}.log"))
    }

    /// The host of the control plane's leader, and that of etcd's, as far as their logs say.
    #[must_use]
    pub fn leaders(&self) -> [Option<&'static str>; 2] {
        [("control", "elected control-plane leader"), ("etcd", "became leader at term")].map(
            |(service, words)| {
                let elected = HOSTS.into_iter().filter_map(|host| {
                    let log = std::fs::read_to_string(self.log(host, service)).ok()?;
                    // Lines begin with their time.
                    Some((log.lines().rfind(|line| line.contains(words))?.to_owned(), host))
                });
                elected.max().map(|(_, host)| host)
            },
        )
    }

    /// Stops a service as systemd does.
    ///
    /// # Errors
    /// When it does not end well.
    pub fn stop(&mut self, host: &'static str, service: &'static str) -> Result<()> {
        let mut child = self.running.remove(&(host, service)).context("it runs")?;
        signal(child.id(), libc::SIGTERM);
        let ended = wait_for_exit(&mut child, PATIENCE)?;
        ensure!(ended.success(), "{service} on {host} ended with {ended}\n{}", self.logs());
        Ok(())
    }

    /// Who may log in to a host's server: its `pg_hba.conf` as the operator has it.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn rules(&self, host: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.etc(host).join("pg_hba.conf"))?)
    }

    /// Changes them, as `systemctl reload` makes them count.
    ///
    /// # Errors
    /// When they cannot be written.
    pub fn change_rules(&self, host: &'static str, rules: &str) -> Result<()> {
        std::fs::write(self.etc(host).join("pg_hba.conf"), rules)?;
        let compute = self.running.get(&(host, "compute")).context("it runs")?;
        signal(compute.id(), libc::SIGHUP);
        Ok(())
    }

    /// Runs `sixfold ARGUMENTS --config FILE` where clients are; its standard output.
    ///
    /// # Errors
    /// With its own message when it fails.
    pub fn sixfold(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.network.command(CLIENTS, sixfold_binary());
        let output = command
            .args(arguments)
            .arg("--config")
            .arg(self.file("host1", "node-1"))
            .output()
            .context("run sixfold")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "sixfold {arguments:?}: {said}\n{}", self.logs());
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Waits until `condition` of `sixfold status --json` holds.
    ///
    /// # Errors
    /// When it does not for [`PATIENCE`].
    pub fn wait_until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let (started, mut last) = (Instant::now(), Value::Null);
        while started.elapsed() < PATIENCE {
            // Nobody may lead for a moment.
            if let Ok(status) = self.sixfold(&["status", "--json"]) {
                last = serde_json::from_str(&status)?;
                if condition(&last) {
                    return Ok(last);
                }
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        bail!("waited in vain until {what}; status {last:#}\n{}", self.logs())
    }

    /// The superuser's session on a host, by the server's socket.
    ///
    /// # Errors
    /// When the server does not take it.
    pub fn superuser(&self, host: &str) -> Result<Client> {
        let mut config = postgres::Config::new();
        config.host_path(self.lib(host).join("compute/run")).port(5434);
        config.user("postgres").dbname("postgres").connect(NoTls).context("connect by the socket")
    }

    fn create_user(&self) -> Result<()> {
        let mut client = self.superuser("host1")?;
        client.batch_execute(&format!("create role app login password '{PASSWORD}'"))?;
        client.batch_execute("create database app owner app").context("create a database")
    }

    /// How clients connect, through whichever router answers: to write, or to read.
    #[must_use]
    pub fn clients(&self, port: u16) -> postgres::Config {
        self.clients_through(&HOSTS, port)
    }

    /// The same through these hosts' routers only.
    #[must_use]
    pub fn clients_through(&self, hosts: &[&str], port: u16) -> postgres::Config {
        let mut config = postgres::Config::new();
        for (_, address) in ADDRESSES.iter().filter(|(host, _)| hosts.contains(host)) {
            config.host(address).port(port);
        }
        config.user("app").password(PASSWORD).dbname("app");
        config.connect_timeout(Duration::from_secs(2)).tcp_user_timeout(Duration::from_secs(5));
        config.keepalives_idle(Duration::from_secs(2)).keepalives_interval(Duration::from_secs(1));
        config.keepalives_retries(3);
        config
    }

    /// Does something where clients are.
    ///
    /// # Errors
    /// Those of `work`.
    pub fn as_client<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.network.on(CLIENTS, work)?
    }

    /// The ends of all logs, for a failure's message.
    #[must_use]
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for (host, service) in HOSTS.iter().flat_map(|host| SERVICES.map(|service| (host, service)))
        {
            let log = std::fs::read_to_string(self.log(host, service)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().rev().take(8).collect();
            text += &format!("--- {service} on {host}\n");
            text.extend(
                lines
                    .iter()
                    .rev()
                    .map(|line| format!("{}\n", line.chars().take(300).collect::<String>())),
            );
        }
        text
    }
}

/// The example configuration and the units.
#[must_use]
pub fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}

/// A host's zone.
fn zone(host: &str) -> &'static str {
    match host {
        "host1" => "a",
        "host2" => "b",
        _ => "c",
    }
}

/// Whether an instance is ready in this role.
#[must_use]
pub fn is(status: &Value, name: &str, role: &str) -> bool {
    let instances = status["instances"].as_array().into_iter().flatten();
    instances
        .into_iter()
        .any(|one| one["name"] == name && one["role"] == role && one["state"] == "ready")
}
