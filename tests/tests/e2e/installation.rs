//! An installation that starts without a cluster, on one host: the console, instance classes and users.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, NoTls};
use serde_json::Value;
use tests::cluster::systemd::{eventually, output};
use tests::cluster::{free_port_pair, is_root, open_to_everyone, sixfold_binary};
use tests::hard::value;

/// Everything ends when this is dropped.
struct Installation {
    /// The control plane's. The API has the next.
    port: u16,
    /// The first is a process that the agent's own end with.
    processes: Vec<Child>,
    dir: tempfile::TempDir,
}

impl Installation {
    fn start() -> Result<Installation> {
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        fs::create_dir(dir.path().join("backup"))?;
        let (port, path) = (free_port_pair()?, dir.path().display().to_string());
        let supervisor = Command::new("cat").stdin(std::process::Stdio::piped()).spawn()?;
        let (pid, [high, low]) = (supervisor.id(), port.to_be_bytes());
        let mut this = Installation { port, processes: vec![supervisor], dir };
        let control = format!("--control=127.0.0.1:{port}");
        this.launch(&format!(
            "control --listen=127.0.0.1:{port} --dir=control --backup=file://{path}/backup"
        ))?;
        for name in ["a1", "a2", "b1", "b2", "c1", "c2"] {
            this.launch(&format!(
                "node {control} --name={name} --az={name:.1} --listen=127.0.0.1:0 --dir={name}"
            ))?;
        }
        this.launch(&format!("api {control} --listen=127.0.0.1:{}", port + 1))?;
        this.launch(&format!(
            "agent {control} --name=host1 --az=a --addresses=127.{high}.{low}.224/28 --dir={path}/agent \
             --instance-memory=3GB --supervisor={pid}"
        ))?;
        eventually(|| {
            let nodes = this.sixfold("node list")?;
            std::net::TcpStream::connect(("127.0.0.1", port + 1))?;
            nodes["nodes"].get(5).context("a node is missing")?;
            this.resources()
        })?;
        Ok(this)
    }

    fn launch(&mut self, words: &str) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"))?;
        let mut command = Command::new(sixfold_binary());
        command.args(words.split(' ')).current_dir(&self.dir).stdout(log.try_clone()?).stderr(log);
        self.processes.push(command.spawn()?);
        Ok(())
    }

    fn control(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn resources(&self) -> Result<registry::sizes::Resources> {
        let control = registry::Client::new(&self.control());
        ensure!(!control.hosts()?.is_empty(), "the agent has not registered");
        registry::sizes::Resources::all(&control)?
            .remove("host1")
            .context("the agent has not reported")
    }

    fn sixfold(&self, words: &str) -> Result<Value> {
        let mut command = Command::new(sixfold_binary());
        command.args(words.split(' ')).args(["--json", "--control", &self.control()]);
        Ok(serde_json::from_str(&output(command.current_dir(&self.dir))?)?)
    }

    fn connect(&self, cluster: &str) -> Result<Client> {
        let shown = self.sixfold(&format!("cluster show {cluster}"))?;
        let address = shown["endpoints"][0]["addresses"][0].as_str().context("an address")?;
        ensure!(address.ends_with(":5432"), "{cluster} is at {address}");
        Ok(Client::connect(&format!("postgres://postgres:password@{address}"), NoTls)?)
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.kill().and_then(|()| process.wait()).ok(); // it may have ended
        }
    }
}

#[cfg(feature = "suites")]
#[test]
fn the_console_creates_inspects_restores_and_deletes_clusters() -> Result<()> {
    if !tests::installed::browser() {
        return Ok(());
    }
    let installation = Installation::start()?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../console/test/installation.js");
    let addresses = [installation.control(), format!("http://127.0.0.1:{}", installation.port + 1)];
    output(Command::new("node").args([script, sixfold_binary()]).args(addresses)).with_context(
        || fs::read_to_string(installation.dir.path().join("log")).unwrap_or_default(),
    )?;
    ensure!(installation.sixfold("volume list")?["volumes"] == serde_json::json!([]));
    Ok(())
}

/// The memory limit of the session's cgroup, in either version.
fn memory_limit(session: &mut Client) -> Result<u64> {
    let own = fs::read_to_string(format!(
        "/proc/{}/cgroup",
        value::<i32>(session, "select pg_backend_pid()")?
    ))?;
    let read = |line: &str| {
        let dir = line.split_once(':')?.1.replacen(':', "", 1);
        let files = ["memory.max", "memory.limit_in_bytes"];
        files
            .iter()
            .find_map(|file| fs::read_to_string(format!("/sys/fs/cgroup/{dir}/{file}")).ok())?
            .trim()
            .parse()
            .ok()
    };
    own.lines().find_map(read).with_context(|| format!("no limit in {own}"))
}

#[test]
fn classes_are_reserved_and_enforced_and_clusters_cannot_read_each_other() -> Result<()> {
    const SETTINGS: &str =
        "select current_setting('shared_buffers') || ' ' || current_setting('max_connections')";
    let installation = Installation::start()?;
    fs::write(installation.dir.path().join("password"), "password")?;
    let create =
        |words| installation.sixfold(&format!("cluster create {words} --password-file=password"));
    create("one --class=db.t4g.small")?;
    let refusal = create("two --class=db.t4g.small").err().context("4 GiB fit into 3")?;
    ensure!(format!("{refusal:#}").contains("no room"), "{refusal:#}");
    create("two")?;
    let (mut one, mut two) = (installation.connect("one")?, installation.connect("two")?);
    assert_eq!(value::<String>(&mut one, SETTINGS)?, "1GB 225");
    assert_eq!(value::<String>(&mut two, SETTINGS)?, "128MB 100");
    if installation.resources()?.enforces_limits {
        assert_eq!(memory_limit(&mut one)?, 2 << 30);
    }
    let list = format!("select pg_ls_dir('{}')", value::<String>(&mut one, "show data_directory")?);
    one.batch_execute(&list)?;
    ensure!(
        !is_root() || two.batch_execute(&list).is_err(),
        "a superuser reads another cluster's files"
    );

    installation.sixfold(
        "cluster modify two --class=db.t4g.micro --set=max_connections={DBInstanceVCPU*30}",
    )?;
    installation.sixfold("cluster reboot two two-1")?;
    assert_eq!(value::<String>(&mut installation.connect("two")?, SETTINGS)?, "512MB 60");
    let two = installation.sixfold("cluster modify-instance two two-1 --class=db.sixfold")?;
    let resized = &two["instances"][0];
    ensure!(resized["class"] == "db.sixfold" && resized["pending_reboot"] == true, "{two:#}");
    ensure!(resized["running_class"] == "db.t4g.micro", "{two:#}");
    let two = installation.sixfold("cluster reboot two two-1")?;
    ensure!(two["instances"][0]["running_class"].is_null(), "{two:#}");
    assert_eq!(value::<String>(&mut installation.connect("two")?, SETTINGS)?, "128MB 60");
    ["one", "two"].iter().try_for_each(|name| {
        installation.sixfold(&format!("cluster delete {name} --yes")).map(drop)
    })
}
