//! Three members of etcd on this machine, from the distribution's package, stopped when dropped.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use control::meta::{MetaError, MetaStore, etcd};
use serde_json::{Value, json};

use crate::cluster::{PATIENCE, free_port_pair, signal};

/// Running members.
pub struct Etcd {
    dir: tempfile::TempDir,
    /// Ports for clients; the one above is for the other members.
    ports: [u16; 3],
    members: [Option<Child>; 3],
}

impl Etcd {
    /// Starts them and waits until they answer.
    ///
    /// # Errors
    /// When etcd is not installed, or they do not answer for [`PATIENCE`].
    pub fn start() -> Result<Etcd> {
        let dir = tempfile::Builder::new().prefix("sixfold-etcd-").tempdir()?;
        let ports = [free_port_pair()?, free_port_pair()?, free_port_pair()?];
        let mut etcd = Etcd { dir, ports, members: [None, None, None] };
        (0..3).try_for_each(|member| etcd.launch(member))?;
        etcd.wait_until_it_answers()?;
        Ok(etcd)
    }

    /// Waits until a quorum of them works.
    ///
    /// # Errors
    /// When it does not for [`PATIENCE`].
    pub fn wait_until_it_answers(&self) -> Result<()> {
        let (store, started) = (self.store("any")?, Instant::now());
        while let Err(error) = store.read("any") {
            let log = || std::fs::read_to_string(self.log(0)).unwrap_or_default();
            ensure!(matches!(error, MetaError::Away(_)), "{error}");
            ensure!(started.elapsed() < PATIENCE, "{error}\n{}", log());
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Starts a member (again).
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn launch(&mut self, member: usize) -> Result<()> {
        let peer = |index: usize| format!("http://127.0.0.1:{}", self.ports[index] + 1);
        let client = format!("http://127.0.0.1:{}", self.ports[member]);
        let all: Vec<String> = (0..3).map(|index| format!("{index}={}", peer(index))).collect();
        let log = File::options().create(true).append(true).open(self.log(member))?;
        let child = Command::new("etcd")
            .args(["--name", &member.to_string(), "--data-dir"])
            .arg(self.dir.path().join(member.to_string()))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer(member)])
            .args(["--initial-advertise-peer-urls", &peer(member)])
            .args(["--initial-cluster", &all.join(",")])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("start etcd; `make install-test` installs it (Debian's etcd-server)")?;
        self.members[member] = Some(child);
        Ok(())
    }

    fn log(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("{member}.log"))
    }

    /// Kills a member at once.
    ///
    /// # Errors
    /// When it does not run.
    pub fn kill(&mut self, member: usize) -> Result<()> {
        let mut child = self.members[member].take().context("it runs")?;
        signal(child.id(), libc::SIGKILL);
        child.wait().context("wait for etcd").map(drop)
    }

    /// The process of a member.
    ///
    /// # Errors
    /// When it does not run.
    pub fn pid(&self, member: usize) -> Result<u32> {
        Ok(self.members[member].as_ref().context("it runs")?.id())
    }

    /// A member that is not etcd's own leader.
    ///
    /// # Errors
    /// When the first member does not answer.
    pub fn follower(&self) -> Result<usize> {
        let status = self.post("/v3/maintenance/status", &json!({}))?;
        Ok(usize::from(status["leader"] == status["header"]["member_id"]))
    }

    /// Raises or clears the alarm with which etcd refuses writes once its space quota is used up.
    ///
    /// # Errors
    /// When the first member does not answer.
    pub fn set_full(&self, full: bool) -> Result<()> {
        let status = self.post("/v3/maintenance/status", &json!({}))?;
        let action = if full { "ACTIVATE" } else { "DEACTIVATE" };
        let member = &status["header"]["member_id"];
        let alarm = json!({ "action": action, "memberID": member, "alarm": "NOSPACE" });
        self.post("/v3/maintenance/alarm", &alarm).map(drop)
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let request =
            ureq::post(format!("{}{path}", self.endpoint(0))).config().proxy(None).build();
        Ok(request.send_json(body)?.body_mut().read_json()?)
    }

    /// Where clients reach one member.
    #[must_use]
    pub fn endpoint(&self, member: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[member])
    }

    /// What `--etcd` takes.
    #[must_use]
    pub fn endpoints(&self) -> String {
        [0, 1, 2].map(|member| self.endpoint(member)).join(",")
    }

    /// The records below a prefix.
    ///
    /// # Errors
    /// Never, with members of its own.
    pub fn store(&self, prefix: &str) -> Result<Arc<dyn MetaStore>> {
        Ok(Arc::new(etcd::Etcd::new(&self.endpoints(), prefix)?))
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in 0..3 {
            if self.members[member].is_some()
                && let Err(error) = self.kill(member)
            {
                eprintln!("{error:#}");
            }
        }
    }
}
