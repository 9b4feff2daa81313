//! A control plane, six storage nodes and any number of agents on this machine. Each agent stands for a host with one
//! loopback address, and may have mounts of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, free_port_pair, open_to_everyone, sixfold_binary};

pub const PASSWORD: &str = "a password";
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

/// Everything ends when this is dropped.
pub struct Site {
    dir: tempfile::TempDir,
    /// Of the control plane. It also makes the hosts' addresses this site's own.
    port: u16,
    /// By name. A host's instances and router end with its `NAME.supervisor`.
    processes: BTreeMap<String, Child>,
}

pub fn run(command: &mut Command) -> Result<String> {
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// An instance in the JSON of its cluster.
pub fn instance<'a>(cluster: &'a Value, name: &str) -> &'a Value {
    let mut all = cluster["instances"].as_array().into_iter().flatten();
    all.find(|one| one["name"] == name).unwrap_or(&Value::Null)
}

pub fn address(value: &Value) -> Result<SocketAddr> {
    Ok(value.as_str().with_context(|| format!("{value} is no address"))?.parse()?)
}

impl Site {
    pub fn start() -> Result<Site> {
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        fs::write(dir.path().join("password"), PASSWORD)?;
        let mut site = Site { dir, port: free_port_pair()?, processes: BTreeMap::new() };
        site.start_control()?;
        for name in NODES {
            let mut node = Command::new(sixfold_binary());
            node.args(["node", "--name", name, "--az", &name[..1], "--listen", "127.0.0.1:0"]);
            node.args(["--control", &site.control(), "--dir", name]);
            site.spawn(name, node)?;
        }
        site.until("the nodes are known", || {
            let nodes = site.json("node list")?;
            Ok(nodes["nodes"].as_array().is_some_and(|all| all.len() == NODES.len()))
        })?;
        Ok(site)
    }

    pub fn start_control(&mut self) -> Result<()> {
        let mut control = Command::new(sixfold_binary());
        control.args(["control", "--listen", &self.control(), "--dir", "control"]);
        control.args(["--replace-after", "10s"]);
        self.spawn("control", control)
    }

    fn spawn(&mut self, name: &str, mut command: Command) -> Result<()> {
        let log =
            File::options().create(true).append(true).open(self.path(&format!("{name}.log")))?;
        command.current_dir(self.dir.path()).stdin(Stdio::piped());
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.processes.insert(name.to_owned(), child.with_context(|| format!("start {name}"))?);
        Ok(())
    }

    pub fn control(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The address of the host `a`, `b` or `c`.
    pub fn ip(&self, host: &str) -> IpAddr {
        let [high, low] = self.port.to_be_bytes();
        [127, high, low, host.bytes().next().unwrap_or(1)].into()
    }

    /// The first of the hosts' internal ports.
    pub fn internal_port(&self) -> u16 {
        self.port + 100
    }

    /// Starts a host in the zone of its name. With `mounts`, that shell command runs first, in its own mount namespace.
    pub fn add_host(
        &mut self,
        name: &str,
        mounts: Option<&str>,
        environment: &[(&str, PathBuf)],
    ) -> Result<()> {
        let supervisor = format!("{name}.supervisor");
        self.spawn(&supervisor, Command::new("cat"))?;
        let mut agent = Command::new(mounts.map_or_else(sixfold_binary, |_| "unshare".into()));
        if let Some(mounts) = mounts {
            agent.args(["--mount", "sh", "-c", &format!("{mounts} && exec \"$@\""), "sh"]);
            agent.arg(sixfold_binary());
        }
        agent.args(["agent", "--name", name, "--az", name, "--control", &self.control()]);
        agent.arg(format!("--addresses={}", self.ip(name))).arg("--dir").arg(self.path(name));
        agent.arg(format!("--internal-ports={}", self.internal_port()));
        agent.arg(format!("--supervisor={}", self.processes[&supervisor].id()));
        agent.envs(environment.iter().cloned());
        self.spawn(name, agent)?;
        self.until("the host has registered", || {
            let hosts = self.json("cluster hosts")?;
            Ok(hosts["hosts"].as_array().into_iter().flatten().any(|host| host["name"] == name))
        })
    }

    pub fn pid(&self, name: &str) -> u32 {
        self.processes[name].id()
    }

    pub fn kill(&mut self, name: &str) -> Result<()> {
        let mut child =
            self.processes.remove(name).with_context(|| format!("{name} does not run"))?;
        child.kill()?;
        Ok(child.wait().map(drop)?)
    }

    /// Ends a host's agent, and has its instances and its router stop.
    pub fn lose_host(&mut self, name: &str) -> Result<()> {
        self.kill(name)?;
        self.kill(&format!("{name}.supervisor"))
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(sixfold_binary());
        command.args(words.split(' ')).args(["--control", &self.control()]);
        command.current_dir(self.dir.path());
        command
    }

    /// The output of `sixfold WORDS`.
    pub fn sixfold(&self, words: &str) -> Result<String> {
        run(&mut self.command(words))
    }

    /// The same in JSON, whatever its exit status.
    pub fn json(&self, words: &str) -> Result<Value> {
        let output = self.command(words).arg("--json").stdin(Stdio::null()).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).with_context(|| format!("sixfold {words}: {said}"))
    }

    /// Creates a small cluster with this port, whose user is `app`.
    pub fn create(&self, name: &str, port: u16, more: &str) -> Result<Value> {
        let words = format!(
            "cluster create {name} --port {port} --user app --password-file password {more}"
        );
        self.json(words.trim_end()).with_context(|| self.logs())
    }

    pub fn until(&self, what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
        let begun = Instant::now();
        loop {
            let outcome = holds();
            if matches!(outcome, Ok(true)) {
                return Ok(());
            }
            ensure!(
                begun.elapsed() < PATIENCE,
                "waited in vain until {what}: {outcome:?}\n{}",
                self.logs()
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Waits until `holds` of what `cluster show` says, and returns that.
    pub fn until_shown(
        &self,
        cluster: &str,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let mut shown = Value::Null;
        let waited = self.until(what, || {
            shown = self.json(&format!("cluster show {cluster}"))?;
            Ok(holds(&shown))
        });
        waited.with_context(|| format!("{shown:#}")).map(|()| shown)
    }

    fn logs(&self) -> String {
        let of_hosts = ["a", "b", "c"].map(|host| self.path(&format!("{host}/log")));
        let files = of_hosts.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
        let own = ["control.log", "a.log", "b.log", "c.log"].map(|name| self.path(name));
        let tail = |path: PathBuf| {
            let log = fs::read_to_string(&path).ok()?;
            let lines: Vec<&str> = log.lines().collect();
            Some(format!(
                "--- {}\n{}\n",
                path.display(),
                lines[lines.len().saturating_sub(10)..].join("\n")
            ))
        };
        own.into_iter().chain(files.map(|file| file.path())).filter_map(tail).collect()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in ["a", "b", "c"] {
            self.lose_host(host).ok(); // it may not exist
        }
        // The instances stop cleanly while storage is there.
        let is_in_use = || {
            let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
            let mut dirs =
                processes.filter_map(|entry| fs::read_link(entry.path().join("cwd")).ok());
            dirs.any(|dir| dir.starts_with(self.dir.path()) && dir != self.dir.path())
        };
        self.until("the instances have stopped", || Ok(!is_in_use())).ok();
        for name in Vec::from_iter(self.processes.keys().cloned()) {
            self.kill(&name).ok();
        }
    }
}
