//! The machines of a test: one with `sixfold dev up`, or three that `init` and `join` make an installation of.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Child;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use tests::Namespaces;
use tests::cluster::session::{Endpoint, Engine};
use tests::cluster::systemd::{eventually, output};
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary};
use tests::faults::power::{DISK, FileSystem, Machine, SHARE};

use super::ledger::Ledger;

const NETWORK: [(&str, &str); 4] =
    [("host1", "10.0.0.1"), ("host2", "10.0.0.2"), ("host3", "10.0.0.3"), ("clients", "10.0.0.9")];
const PASSWORD: &str = "test-password";
pub const DEV_PORT: u16 = 5432;

#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub file_system: FileSystem,
    pub engine: Engine,
    pub is_encrypted: bool,
    /// The series of MySQL that runs in place of MariaDB.
    pub mysql: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Its backup is on its own disk, and so loses power too.
    Development,
    /// They share a directory for the backup.
    ThreeHosts,
}

/// How far an installation has been set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Empty,
    Initialized,
    Joined,
}

pub struct Site<'a> {
    pub setup: Setup,
    pub layout: Layout,
    pub stage: Stage,
    /// Runs once the cluster `main` is there.
    pub ledger: Option<Ledger>,
    /// Each with the commits that it must have.
    pub snapshots: Vec<(String, BTreeSet<u64>)>,
    /// What the disk's first mount could not explain.
    pub overhead_bytes: u64,
    pub machines: Vec<Machine>,
    /// For each machine, what it runs at boot.
    services: Vec<Option<Child>>,
    network: &'a Namespaces,
    share: PathBuf,
}

/// Copies the programs under test, so that an upgrade can replace them.
fn fill_share(share: &Path) -> Result<()> {
    for (dir, mode) in [("", 0o755), ("bin", 0o755), ("backup", 0o700)] {
        fs::create_dir_all(share.join(dir))?;
        fs::set_permissions(share.join(dir), Permissions::from_mode(mode))?;
    }
    for name in ["sixfold", "libsixfold_shim.so", "libsixfold_mysql_shim.so"] {
        fs::copy(sixfold_binary().with_file_name(name), share.join("bin").join(name))?;
    }
    Ok(fs::write(share.join("password"), PASSWORD)?)
}

impl Site<'_> {
    /// Runs a test where the clients are, on machines that have nothing yet. It is skipped where they cannot be had.
    pub fn run(
        setup: Setup,
        layout: Layout,
        test: impl FnOnce(&mut Site<'_>) -> Result<()> + Send,
    ) -> Result<()> {
        let (count, clients) =
            if layout == Layout::ThreeHosts { (3, "clients") } else { (1, "host1") };
        if !setup.file_system.is_available()
            || setup.engine == Engine::MariaDb && !tests::installed::mariadb()
            || setup.mysql.is_some_and(|series| !tests::installed::mysql(series))
            || layout == Layout::ThreeHosts && !tests::installed::program("etcd")
        {
            return Ok(());
        }
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        let share = dir.path().join("share");
        fill_share(&share)?;
        let Some(network) = Namespaces::new(&NETWORK) else { return Ok(()) };
        network.on(clients, || {
            let machine = |(name, _): &(&str, &str)| {
                Machine::new(setup.file_system, dir.path().join(name), &share, network.path(name))
            };
            let machines = NETWORK[..count].iter().map(machine).collect::<Result<Vec<_>>>()?;
            let mut site = Site {
                setup,
                layout,
                stage: Stage::Empty,
                ledger: None,
                snapshots: Vec::new(),
                overhead_bytes: machines[0].unexplained_bytes()?,
                services: machines.iter().map(|_| None).collect(),
                machines,
                network: &network,
                share: share.clone(),
            };
            test(&mut site).inspect_err(|_| eprintln!("{}", site.logs()))
        })?
    }

    /// Runs a script on a machine; returns its standard output.
    pub fn on(&self, host: usize, script: &str) -> Result<String> {
        output(&mut self.machines[host].shell(script)?)
    }

    /// Starts a script, whose output goes to the machine's console.
    pub fn spawn(&self, host: usize, script: &str) -> Result<Child> {
        let console = self.share.join(format!("console{host}"));
        let console = File::options().create(true).append(true).open(console)?;
        Ok(self.machines[host]
            .shell(script)?
            .stdout(console.try_clone()?)
            .stderr(console)
            .spawn()?)
    }

    /// The command line of an operator's command.
    pub fn command(&self, words: &str) -> String {
        let target = match self.layout {
            Layout::Development => format!("--dir={DISK}/dev"),
            Layout::ThreeHosts => format!("--config={DISK}/etc/sixfold/agent.toml"),
        };
        format!("timeout {} sixfold {words} {target}", PATIENCE.as_secs())
    }

    pub fn sixfold(&self, words: &str) -> Result<String> {
        self.on(0, &self.command(words))
    }

    pub fn json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.sixfold(&format!("{words} --json"))?)?)
    }

    /// The command line that sets a host up.
    pub fn set_up_command(&self, host: usize) -> String {
        let encrypt = if self.setup.is_encrypted { "--encrypt" } else { "" };
        let words = match host {
            0 => format!(
                "init --hosts=10.0.0.1,10.0.0.2,10.0.0.3 --backup=file://{SHARE}/backup {encrypt}"
            ),
            _ => format!("join {SHARE}/join.json"),
        };
        format!("timeout {} sixfold {words} --root={DISK}", PATIENCE.as_secs())
    }

    /// The options of a small server.
    fn engine_options(&self) -> String {
        const OF_BOTH: &str = "--engine=mysql --set=innodb_buffer_pool_size=16M";
        match (self.setup.engine, self.setup.mysql) {
            (Engine::PostgreSql, _) => "--set=shared_buffers=16MB".to_owned(),
            (Engine::MariaDb, None) => format!("{OF_BOTH} --set=innodb_log_file_size=8M"),
            (Engine::MariaDb, Some(series)) => {
                format!("{OF_BOTH} --engine-version={series} --set=innodb_redo_log_capacity=16M")
            }
        }
    }

    pub fn create_command(&self, name: &str, instances: usize) -> String {
        let options = self.engine_options();
        self.command(&format!(
            "cluster create {name} --instances={instances} --password-file={SHARE}/password {options}"
        ))
    }

    /// Sets an installation up as far as `stage`, without a cut.
    pub fn advance(&mut self, stage: Stage) -> Result<()> {
        if self.stage < Stage::Initialized && stage >= Stage::Initialized {
            self.on(0, &self.set_up_command(0))?;
            self.on(0, &format!("cp {DISK}/etc/sixfold/join.json {SHARE}"))?;
        }
        if self.stage < Stage::Joined && stage >= Stage::Joined {
            (1..3).try_for_each(|host| self.on(host, &self.set_up_command(host)).map(drop))?;
        }
        self.stage = self.stage.max(stage);
        Ok(())
    }

    /// Does what is missing for the cluster `main` to take the ledger's commits.
    pub fn complete_setup(&mut self) -> Result<()> {
        if self.ledger.is_some() {
            return Ok(());
        }
        if self.layout == Layout::ThreeHosts {
            self.advance(Stage::Joined)?;
            if !self.has_cluster("main")? {
                self.on(0, &self.create_command("main", 2))?;
            }
        } else if self.services[0].is_none() {
            self.start_services(0)?;
        }
        let endpoint = self.wait_for(|site| site.endpoint("main"))?;
        let ledger = self.wait_for(|_| Ledger::start(endpoint.clone()))?;
        eventually(|| ledger.is_beyond(5))?;
        self.ledger = Some(ledger);
        Ok(())
    }

    pub fn has_cluster(&self, name: &str) -> Result<bool> {
        let listed = eventually(|| self.json("cluster list"))?;
        let clusters = listed["clusters"].as_array().context("clusters")?;
        Ok(clusters.iter().any(|cluster| cluster["name"] == name))
    }

    /// A cluster's writer endpoint.
    pub fn endpoint(&self, cluster: &str) -> Result<Endpoint> {
        let engine = self.setup.engine;
        if self.layout == Layout::Development {
            let addresses = vec![([127, 0, 0, 1], DEV_PORT).into()];
            return Ok(Endpoint { engine, addresses, password: "" });
        }
        let shown = self.json(&format!("cluster show {cluster}"))?;
        let addresses: Vec<_> = serde_json::from_value(shown["endpoints"][0]["addresses"].clone())?;
        anyhow::ensure!(addresses.len() == 3, "{shown:#}");
        Ok(Endpoint { engine, addresses, password: PASSWORD })
    }

    /// Polls until `check` succeeds, but not for a `dev up` that has given up.
    pub fn wait_for<T>(&mut self, mut check: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let outcome = eventually(|| {
            let up = self.services[0].as_mut().filter(|_| self.layout == Layout::Development);
            match up.and_then(|up| up.try_wait().ok().flatten()) {
                Some(status) => Ok(Err(status)),
                None => check(self).map(Ok),
            }
        });
        match outcome? {
            Ok(found) => Ok(found),
            Err(status) => bail!("dev up has ended with {status}"),
        }
    }

    /// What the machine's operator has it run at every boot.
    pub fn start_services(&mut self, host: usize) -> Result<()> {
        let secure = if self.setup.is_encrypted { "--secure" } else { "" };
        let script = match self.layout {
            Layout::ThreeHosts => format!("exec sixfold services run --root={DISK}"),
            Layout::Development => format!(
                "echo $$ > /run/up.pid
                 exec sixfold dev up --dir={DISK}/dev --port={DEV_PORT} --api=off {secure} {}",
                self.engine_options()
            ),
        };
        self.services[host] = Some(self.spawn(host, &script)?);
        Ok(())
    }

    /// Cuts the power. The other machines hear nothing of it.
    pub fn cut(&mut self, hosts: &[usize]) -> Result<()> {
        if self.layout == Layout::ThreeHosts {
            hosts.iter().try_for_each(|host| self.network.cut(NETWORK[*host].0))?;
        }
        let chosen = self.machines.iter_mut().enumerate().filter(|(host, _)| hosts.contains(host));
        Machine::cut(&mut chosen.map(|(_, machine)| machine).collect::<Vec<_>>())?;
        for host in hosts {
            self.services[*host].take().map(|mut services| services.wait()).transpose()?;
        }
        Ok(())
    }

    /// Switches machines on, without their services.
    pub fn boot(&mut self, hosts: &[usize]) -> Result<()> {
        for host in hosts {
            self.machines[*host].boot()?;
            self.network.plug_in(NETWORK[*host].0)?;
        }
        Ok(())
    }

    fn logs(&self) -> String {
        let of_host = |host| {
            let script = format!(
                "df -h {DISK}; find {SHARE}/console{host} {DISK} -name '*.log' -o -name 'console?' |
                 xargs tail -n 15 | cut -c -300"
            );
            format!("=== host{}\n{}", host + 1, self.on(host, &script).unwrap_or_default())
        };
        (0..self.machines.len()).map(of_host).collect()
    }
}
