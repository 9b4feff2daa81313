//! An installation on [systemd hosts](super::systemd), set up from the package by the commands in `docs/deploy/three-hosts.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::NoTls;
use serde_json::Value;

use super::hosts::deploy;
use super::systemd::{SystemdHosts, eventually, output};
use super::{PATIENCE, sixfold_binary};
use crate::Ledger;
use crate::tools::pg_bin;

/// Builds a package of the binaries in `binaries` into `dir`, with the scripts and units in `deploy`.
///
/// # Errors
/// When the script fails.
pub fn build_package(deploy: &Path, binaries: &Path, dir: &Path) -> Result<PathBuf> {
    let mut build = Command::new(deploy.join("build-deb"));
    Ok(output(build.arg(binaries).arg(dir).env("DEB_COMPRESSION", "0"))?.trim().into())
}

/// The commands of the first shell block under a heading of a page, each with the hosts of its `# on ...` comment. Any
/// host is the second.
///
/// # Errors
/// When the page has no such block.
pub fn commands(page: &str, heading: &str) -> Result<Vec<(u8, String)>> {
    let (_, section) = page.split_once(&format!("# {heading}\n")).context(heading.to_owned())?;
    let block = section.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```"));
    let mut steps = Vec::new();
    for part in block.context("no shell block")?.0.split("# on ").skip(1) {
        let (place, script) = part.split_once('\n').context("a comment without commands")?;
        let numbers = place.split("10.0.0.").skip(1).filter_map(|rest| rest.get(..1)?.parse().ok());
        let hosts: Vec<u8> = match place {
            _ if place.starts_with("any host") => vec![2],
            _ if place.starts_with("every host") => vec![1, 2, 3],
            _ => numbers.collect(),
        };
        ensure!(!hosts.is_empty(), "no host in `{place}`");
        steps.extend(hosts.into_iter().map(|host| (host, script.trim().to_owned())));
    }
    ensure!(!steps.is_empty(), "no commands under `{heading}`");
    Ok(steps)
}

/// Hosts with the cluster `main`.
pub struct Installation {
    /// The hosts.
    pub hosts: SystemdHosts,
    /// The text of the guide that is followed.
    pub guide: String,
    package: PathBuf,
    password: String,
}

impl Installation {
    /// Hosts with nothing installed yet, and the package of the binaries under test.
    ///
    /// # Errors
    /// When the package cannot be built.
    pub fn new(hosts: SystemdHosts) -> Result<Installation> {
        let package = build_package(&deploy(), &sixfold_binary().with_file_name(""), hosts.dir())?;
        Installation::with_package(hosts, package)
    }

    /// The same with a given package.
    ///
    /// # Errors
    /// When the guide cannot be read.
    pub fn with_package(hosts: SystemdHosts, package: PathBuf) -> Result<Installation> {
        let guide = fs::read_to_string(deploy().join("../docs/deploy/three-hosts.md"))?;
        Ok(Installation { hosts, guide, package, password: String::new() })
    }

    /// From now on, the guide's commands install this package. Returns the previous one.
    pub fn use_package(&mut self, package: PathBuf) -> PathBuf {
        std::mem::replace(&mut self.package, package)
    }

    /// Puts the package into root's home directory on a host.
    ///
    /// # Errors
    /// When the host is off.
    pub fn copy_package(&self, host: u8) -> Result<()> {
        self.hosts.on(host, "rm -f sixfold_*.deb")?;
        let name = self.package.file_name().context("a file")?;
        Ok(fs::copy(&self.package, self.hosts.disk(host).join("root").join(name)).map(drop)?)
    }

    /// Runs the commands under a heading of the guide, with the package in root's home directory. Returns their output.
    ///
    /// # Errors
    /// When one fails.
    pub fn follow(&mut self, heading: &str) -> Result<String> {
        let mut printed = String::new();
        for (host, script) in commands(&self.guide, heading)? {
            self.copy_package(host)?;
            printed += &self.hosts.on(host, &format!("exec 2>&1\n{script}"))?;
        }
        if let Some(password) =
            printed.lines().find_map(|line| line.strip_prefix("generated password: "))
        {
            password.clone_into(&mut self.password);
        }
        Ok(printed)
    }

    /// Follows the guide's first section, with more options for `sixfold init`.
    ///
    /// # Errors
    /// When a command fails.
    pub fn set_up(&mut self, init_options: &str) -> Result<String> {
        self.guide = self.guide.replace("sixfold init ", &format!("sixfold init {init_options} "));
        self.follow("Set up three hosts")
    }

    /// The output of a `sixfold` command with `--json`.
    ///
    /// # Errors
    /// When it fails.
    pub fn json(&self, host: u8, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.hosts.on(host, &format!("sixfold {words} --json"))?)?)
    }

    /// The host of the writer of `main`, as another host sees it.
    ///
    /// # Errors
    /// When there is none.
    pub fn writer(&self, asked: u8) -> Result<u8> {
        let main = self.json(asked, "cluster show main")?;
        let mut instances = main["instances"].as_array().into_iter().flatten();
        let writer = instances.find(|instance| instance["role"] == "writer");
        let host = writer.and_then(|writer| writer["host"].as_str()?.strip_prefix("host"));
        Ok(host.with_context(|| format!("no writer in {main:#}"))?.parse()?)
    }

    /// Waits until every instance is available and every copy has caught up.
    ///
    /// # Errors
    /// When that does not happen.
    pub fn wait_until_whole(&self) -> Result<()> {
        eventually(|| {
            let clusters = self.json(1, "cluster show main")?;
            let mut instances = clusters["instances"].as_array().into_iter().flatten();
            ensure!(instances.all(|instance| instance["state"] == "available"), "{clusters:#}");
            self.hosts.on(1, "sixfold node wait --timeout 20s").map(drop)
        })
    }

    /// The guide's connection string, with the password. `host` replaces its addresses.
    ///
    /// # Errors
    /// When the guide has none.
    pub fn url(&self, host: Option<&str>) -> Result<String> {
        let rest = self.guide.split_once("psql \"postgresql://postgres@").context("no psql")?.1;
        let (addresses, rest) = rest.split_once('/').context("no database")?;
        let rest = rest.split('"').next().unwrap_or_default();
        Ok(format!("postgresql://postgres:{}@{}/{rest}", self.password, host.unwrap_or(addresses)))
    }

    /// Loads and runs pgbench from the clients' host.
    ///
    /// # Errors
    /// When a transaction fails.
    pub fn pgbench(&self) -> Result<()> {
        let url = self.url(None)?;
        self.hosts.as_client(|| {
            let pgbench = || Command::new(pg_bin().join("pgbench"));
            output(pgbench().args(["-i", "-q", &url]))?;
            let said = output(pgbench().args(["-c", "2", "-t", "20", &url]))?;
            ensure!(said.contains("processed: 40/40"), "{said}");
            Ok(())
        })
    }

    /// The settings of [`Installation::url`] for this crate's client, which spells them differently.
    fn config(&self, host: Option<&str>) -> Result<postgres::Config> {
        let url = self.url(host)?;
        let mut config: postgres::Config = url.split('?').next().unwrap_or_default().parse()?;
        let seconds = Duration::from_secs;
        config.connect_timeout(seconds(2)).tcp_user_timeout(seconds(5));
        config.keepalives_idle(seconds(2)).keepalives_interval(seconds(1)).keepalives_retries(3);
        Ok(config)
    }

    /// Runs `work` while a ledger writes through `host`, or the guide's addresses, and checks that no acknowledged
    /// transaction is lost. A failure comes with the hosts' logs.
    ///
    /// # Errors
    /// Those of `work`, and when a transaction is lost.
    pub fn under_ledger(
        &mut self,
        host: Option<&str>,
        work: impl FnOnce(&mut Installation, &Ledger) -> Result<()>,
    ) -> Result<()> {
        let config = self.config(host)?;
        let connect = || eventually(|| Ok(config.connect(NoTls)?));
        let run = || {
            let ledger = self.hosts.as_client(|| {
                let mut client = connect()?;
                client.batch_execute("drop table if exists ledger_a, ledger_b")?;
                Ledger::create(&mut client)?;
                Ok(Ledger::connecting(&config, 0, 2).paced())
            })?;
            let progress = || ledger.wait_for_progress(20, PATIENCE);
            let worked = progress().and_then(|()| work(self, &ledger)).and_then(|()| progress());
            ledger.ask_to_stop();
            worked?;
            let promises = ledger.stop();
            self.hosts.as_client(|| promises.verify(&mut connect()?)).map(drop)
        };
        run().map_err(|error| error.context(self.hosts.logs()))
    }
}
