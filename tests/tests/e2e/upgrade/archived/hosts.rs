//! The hosts of an archived installation, each in a network namespace and with its files below one directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::open_to_everyone;
use tests::tools::pg_bin;
use tests::{Clocks, Namespaces};

use super::super::{Build, Release, list, run};
use crate::mysql::harness::eventually;

/// Names and addresses.
pub type Hosts = &'static [(&'static str, &'static str)];

/// Those that `init` names.
pub const FIRST_HOSTS: Hosts =
    &[("host1", "10.0.0.1"), ("host2", "10.0.0.2"), ("host3", "10.0.0.3")];
pub const LEFT_OUT: &[&str] =
    &["var/log", "agent/instances", "agent/log", "sixfold-tls/instance-*", "sixfold-tls/router-*"];
/// Has the directory in which the hosts were set up.
const ORIGIN_FILE: &str = "origin";
pub const PASSWORD: &str = "fixture-password";
/// The certificates are valid from a year before the fixture was written for as long as their CA, which is ten years.
const BACKDATED_SECONDS: i64 = 365 * 24 * 60 * 60;
const VALID_FOR: &str = "--valid-for=3640d";

pub fn can_run() -> bool {
    tests::installed::program("etcd") && Namespaces::new(FIRST_HOSTS).is_some()
}

/// Every process is killed when this is dropped.
pub struct Installation<'a> {
    pub build: &'a Build,
    /// The release that sets it up.
    pub release: Release,
    pub dir: &'a Path,
    pub network: Namespaces,
}

impl<'a> Installation<'a> {
    pub fn new(
        build: &'a Build,
        release: Release,
        dir: &'a Path,
        hosts: Hosts,
    ) -> Result<Installation<'a>> {
        let network = Namespaces::new(hosts).context("network namespaces")?;
        Ok(Installation { build, release, dir, network })
    }

    pub fn command(&self, host: &str, words: &str) -> Command {
        let mut command = self.network.command(host, &self.build.0);
        command.env_remove("SIXFOLD_SHIM").env("SIXFOLD_LOG_FILE_SIZE", "4MB");
        command.args(words.split(' ')).current_dir(self.dir);
        command
    }

    pub fn manage(&self, words: &str) -> Result<Value> {
        let words = format!("{words} --json --config host1/etc/sixfold/agent.toml");
        Ok(serde_json::from_str(&run(&mut self.command("host1", &words))?)?)
    }

    pub fn start(&self, hosts: Hosts) -> Result<()> {
        hosts.iter().try_for_each(|(host, _)| self.start_services(host))?;
        self.wait_for_hosts(hosts.len())
    }

    pub fn start_services(&self, host: &str) -> Result<()> {
        let mut services = self.command(host, &format!("services run --root {host}"));
        Ok(services.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)?)
    }

    /// Waits until there are this many hosts, each with its two storage nodes.
    pub fn wait_for_hosts(&self, count: usize) -> Result<()> {
        eventually(|| {
            let (nodes, hosts) = (self.manage("node list")?, self.manage("cluster hosts")?);
            let up = list(&nodes["nodes"]).iter().filter(|node| node["state"] == "up");
            ensure!(
                up.count() == 2 * count && list(&hosts["hosts"]).len() == count,
                "{nodes} {hosts}"
            );
            Ok(())
        })
    }

    /// Runs SQL through a cluster's writer endpoint on the third host.
    pub fn sql(&self, port: u16, sql: &str) -> Result<String> {
        let url = format!("postgresql://postgres:{PASSWORD}@10.0.0.3:{port}/postgres");
        let mut psql = self.network.command("host1", pg_bin().join("psql"));
        Ok(run(psql.args(["-XqAtc", sql, &url]))?.trim().to_owned())
    }

    pub fn logs(&self) -> String {
        let script = "tail -n 6 host?/var/log/sixfold/*.log host?/var/lib/sixfold/agent/log/*";
        let output = Command::new("sh").args(["-c", script]).current_dir(self.dir).output();
        output
            .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
            .unwrap_or_default()
    }

    /// Creates the directory, with the files of the first three hosts.
    pub fn set_up(&self) -> Result<()> {
        std::fs::create_dir(self.dir)?;
        open_to_everyone(self.dir)?;
        std::fs::write(self.dir.join(ORIGIN_FILE), self.dir.to_string_lossy().as_bytes())?;
        let clocks = Clocks::new()?.context("libfaketime")?;
        clocks.set("setup", -BACKDATED_SECONDS)?;
        for &(host, _) in FIRST_HOSTS {
            let set_up = match host {
                "host1" if self.release >= Release::V0_3 => {
                    "init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --domain db.example.com"
                }
                "host1" => "init --hosts 10.0.0.1,10.0.0.2,10.0.0.3",
                _ => "join host1/etc/sixfold/join.json",
            };
            for words in [
                format!("{set_up} --no-start --root {host}"),
                format!("cert renew {VALID_FOR} --dir {host}/etc/sixfold-tls"),
                format!("cert renew {VALID_FOR} --dir {host}/etc/sixfold-tls/etcd"),
            ] {
                run(self.command(host, &words).envs(clocks.environment("setup")?))?;
            }
        }
        Ok(())
    }

    /// Asks a service of the first host, as its administrator. Returns the status and the body.
    pub fn request(&self, port: u16, route: &str) -> Result<(u16, String)> {
        let credentials =
            tls::Credentials::load(&self.dir.join("host1/etc/sixfold-tls/admin-host1"))?;
        let agent = crate::security::agent(Some(&credentials));
        let (method, path) = route.split_once(' ').context("a method and a path")?;
        let url = format!("http://10.0.0.1:{port}{path}");
        self.network.on("host1", || {
            let mut response = match method {
                "GET" => agent.get(url).call()?,
                _ => agent.post(url).content_type("application/json").send("[")?,
            };
            Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
        })?
    }
}

pub fn has_service_user() -> bool {
    run(Command::new("id").arg("sixfold")).is_ok()
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

pub fn relocate(dir: &Path) -> Result<()> {
    let origin = std::fs::read_to_string(dir.join(ORIGIN_FILE))?;
    for host in entries(dir)?.into_iter().filter(|path| path.join("etc").is_dir()) {
        for file in entries(&host.join("etc/sixfold"))? {
            let text = std::fs::read_to_string(&file)?;
            std::fs::write(file, text.replace(&origin, &dir.to_string_lossy()))?;
        }
    }
    // Where that user exists, the services run as it, and `init` would have given it their files.
    if has_service_user() {
        let script = "chown -R sixfold: host?/var/lib/sixfold/[!a]* \
                      host?/etc/sixfold-tls/{admin-api,control,node,etcd/etcd}-*";
        run(Command::new("bash").args(["-c", script]).current_dir(dir))?;
    }
    Ok(())
}
