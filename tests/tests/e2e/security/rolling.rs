//! The procedures of `docs/deploy/without-agents.md` under a ledger: turning TLS on, then replacing certificates and the CA.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use tests::cluster::{PATIENCE, connect_to, sixfold_binary};
use tests::hard::value;
use tests::{Cluster, Ledger, Options};
use tls::Credentials;

use super::{address, agent, eventually};

/// Each process and its identity, in the order of their restart.
const PROCESSES: [(&str, &str); 10] = [
    ("control", "control"),
    ("a1", "node/a1"),
    ("a2", "node/a2"),
    ("b1", "node/b1"),
    ("b2", "node/b2"),
    ("c1", "node/c1"),
    ("c2", "node/c2"),
    ("replica-1", "instance/main/replica-1"),
    ("writer", "instance/main/writer"),
    ("router", "router"),
];
const EXPIRY: &str = "sixfold_tls_certificate_expiry_timestamp_seconds";

/// A development cluster without TLS whose processes are restarted by hand, as a deployment's would be.
struct Site {
    cluster: Cluster,
    control: String,
    certificates: PathBuf,
    restarted: Vec<Child>,
}

impl Site {
    fn run(&self, command: &mut Command) -> Result<String> {
        let output = command.output()?;
        ensure!(output.status.success(), "{command:?}: {output:?}\n{}", self.cluster.logs());
        Ok(String::from_utf8(output.stdout)?)
    }

    fn cert(&self, arguments: &str) -> Result<String> {
        let mut command = Command::new(sixfold_binary());
        self.run(
            command.arg("cert").args(arguments.split(' ')).arg("--dir").arg(&self.certificates),
        )
    }

    fn administer(&self, arguments: &str) -> Result<String> {
        let mut command = Command::new(sixfold_binary());
        command.args(arguments.split(' ')).args(["--control", &self.control]);
        self.run(command.arg("--tls").arg(self.certificates.join("admin")))
    }

    /// Stops a process, and starts it with the same command line and `--tls`.
    fn restart(&mut self, (name, identity): (&str, &str)) -> Result<()> {
        let pid = std::fs::read_to_string(self.cluster.data_dir().join(format!("run/{name}.pid")))?;
        let process = PathBuf::from("/proc").join(pid.split(' ').next().context("a pid")?);
        let line = std::fs::read(process.join("cmdline"))?;
        let arguments = line.split(|byte| *byte == 0).skip(1).filter(|word| !word.is_empty());
        self.cluster.kill(name, "TERM")?;
        eventually("it has stopped", || Ok(!process.exists()))?;
        let log = self.cluster.data_dir().join(format!("log/{name}.log"));
        let log = File::options().append(true).open(log)?;
        let mut command = Command::new(sixfold_binary());
        command.args(arguments.map(OsStr::from_bytes)).arg("--tls");
        command.arg(self.certificates.join(identity.replace('/', "-")));
        command.env("SIXFOLD_LOG_FILE_SIZE", "4MB").stdin(Stdio::null());
        self.restarted.push(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    fn wait_for_instance(&self, name: &str, role: &str) -> Result<()> {
        eventually(&format!("{name} is a ready {role}"), || {
            Ok(tests::hosts::is(
                &serde_json::from_str(&self.administer("status --json")?)?,
                name,
                role,
            ))
        })
    }

    fn admin(&self) -> Result<Arc<Credentials>> {
        Ok(Credentials::load(&self.certificates.join("admin"))?)
    }

    /// Waits until a metric of every process meets a condition.
    fn wait_for_all(&self, metric: &str, is_met: impl Fn(u64) -> bool) -> Result<()> {
        let agent = agent(Some(&self.admin()?));
        PROCESSES.into_iter().try_for_each(|(name, _)| {
            let at =
                address(&self.cluster, if name == "control" { "addresses" } else { "http" }, name)?;
            eventually(&format!("{metric} of {name} has changed"), || {
                let text = agent
                    .get(format!("http://{at}/metrics"))
                    .call()?
                    .body_mut()
                    .read_to_string()?;
                let line = text.lines().find(|line| line.starts_with(&format!("{metric}{{")));
                Ok(is_met(
                    line.and_then(|line| line.rsplit(' ').next()).context("no metric")?.parse()?,
                ))
            })
        })
    }

    /// Takes a step, and waits for what an operator allows 30 seconds for.
    fn until_the_writer_has_reconnected(&self, step: impl Fn() -> Result<()>) -> Result<()> {
        let log = self.cluster.data_dir().join("log/replica-1.log");
        let lost = || {
            Ok::<_, anyhow::Error>(
                std::fs::read_to_string(&log)?.matches("connection lost").count(),
            )
        };
        let before = lost()?;
        step()?;
        eventually("the writer has replaced its six connections", || Ok(lost()? >= before + 6))
    }

    /// Runs a command that shortens every certificate's life, and waits until all processes use the new ones.
    fn replace_certificates(&self, command: &str) -> Result<()> {
        self.cert(command)?;
        let an_hour_later = self.admin()?.snapshot().certificate().not_after + 3600;
        self.wait_for_all(EXPIRY, |expiry| expiry < an_hour_later)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // `dev up` ends the instances' servers.
        for child in &mut self.restarted {
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                eprintln!("killing a process: {error}");
            }
        }
    }
}

fn turn_on(site: &mut Site, ledger: &Ledger) -> Result<()> {
    let [control, nodes @ .., replica, writer, router] = PROCESSES;
    let storage = [control, router].into_iter().chain(nodes).map(|(_, identity)| identity);
    site.cert(&format!("init {}", storage.collect::<Vec<_>>().join(" ")))?;
    let owner = if tests::cluster::is_root() { " --owner postgres" } else { "" };
    site.cert(&format!("issue {} {}{owner}", replica.1, writer.1))?;
    site.cert("mode accept")?;
    site.restart(control)?;
    eventually("the control plane is back", || site.administer("node wait").map(|_| true))?;
    for zone in nodes.chunks(2) {
        zone.iter().try_for_each(|node| site.restart(*node))?;
        site.administer("node wait")?;
    }
    site.restart(replica)?;
    eventually("the replica takes over", || {
        site.administer("failover --target replica-1").map(|_| true)
    })?;
    site.wait_for_instance("replica-1", "writer")?;
    site.restart(writer)?;
    site.restart(router)?;
    site.wait_for_all("sixfold_tls_mode", |mode| mode == 1)?;
    site.wait_for_instance("writer", "replica")?;
    ledger.wait_for_progress(20, PATIENCE)
}

#[test]
fn tls_is_turned_on_and_certificates_and_ca_are_replaced_without_losing_a_commit() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--tls", "off", "--replicas", "1"]))?;
    let (control, certificates) =
        (cluster.control_address()?, cluster.data_dir().with_file_name("tls"));
    let warned = std::fs::read_to_string(cluster.data_dir().join("log/a1.log"))?;
    ensure!(warned.contains("TLS is off"), "{warned}");
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.writer_port(), 0, 2).paced();
    cluster.wait_until("the replica is ready", |status| {
        tests::hosts::is(status, "replica-1", "replica")
    })?;
    let mut site = Site { cluster, control, certificates, restarted: Vec::new() };
    turn_on(&mut site, &ledger)?;
    let before = ledger.stop();

    // From here on nothing is restarted, and clients notice nothing.
    let ledger = Ledger::start(site.cluster.writer_port(), 10, 2).paced();
    site.until_the_writer_has_reconnected(|| {
        site.cert("mode connect")?;
        site.wait_for_all("sixfold_tls_mode", |mode| mode == 2)
    })?;
    site.cert("mode require")?;
    site.wait_for_all("sixfold_tls_mode", |mode| mode == 3)?;
    let topology =
        |credentials| registry::Client::with_credentials(&site.control, credentials).topology();
    ensure!(topology(None).is_err_and(|error| error.to_string().contains("requires TLS")));
    site.cert("rotate-ca prepare")?;
    site.wait_for_all("sixfold_tls_trusted_cas", |count| count == 2)?;
    let old = site.admin()?;
    site.until_the_writer_has_reconnected(|| {
        site.replace_certificates("rotate-ca switch --valid-for 60d")
    })?;
    topology(Some(Arc::clone(&old)))?;
    site.cert("rotate-ca finish")?;
    site.wait_for_all("sixfold_tls_trusted_cas", |count| count == 1)?;
    ensure!(topology(Some(old)).is_err(), "the old CA is still trusted");
    site.replace_certificates("renew --valid-for 30d")?;
    ledger.wait_for_progress(50, PATIENCE)?;

    let after = ledger.stop();
    ensure!(after.errors == 0, "{} statements failed\n{}", after.errors, site.cluster.logs());
    let mut writer = site.cluster.connect()?;
    before.verify(&mut writer)?;
    after.verify(&mut writer)?;
    eventually("the replica streams again", || {
        let streams = "select count(*) from pg_stat_replication where state = 'streaming'";
        Ok(value::<i64>(&mut writer, streams)? == 1
            && after.verify(&mut connect_to(site.cluster.port())?).is_ok())
    })
}
