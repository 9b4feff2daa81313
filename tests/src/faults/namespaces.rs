//! Hosts of their own on this machine: network namespaces with an address each, at one switch. Cables can be pulled, and
//! what one host sends to another can get lost. Everything in them is ended, and they are removed, when this is
//! dropped.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::signal;
use crate::instance::{adopt_orphans, collect};

/// Beginning of the names of all that tests make, followed by the test's process.
const PREFIX: &str = "sixfold-test-";
const SWITCH: &str = "switch";
/// An address of no card: what is sent there is lost.
const NOWHERE: &str = "02:00:00:00:00:01";
/// Tests that run in threads of one process need different names too.
static MADE: AtomicU32 = AtomicU32::new(0);

/// See the module's description.
pub struct Namespaces {
    prefix: String,
    /// All that were made.
    names: Vec<&'static str>,
    hosts: Vec<(&'static str, &'static str)>,
}

impl Namespaces {
    /// Hosts of these names and addresses. None, and the reason printed, where this process may not make any.
    #[must_use]
    pub fn new(hosts: &[(&'static str, &'static str)]) -> Option<Namespaces> {
        if !crate::installed::program("ip") {
            return None;
        }
        remove_left();
        adopt_orphans();
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("{PREFIX}{}-{number}-", std::process::id());
        let mut made = Namespaces { prefix, names: Vec::new(), hosts: hosts.to_vec() };
        match made.set_up() {
            Ok(()) => Some(made),
            Err(error) => {
                eprintln!("skipped (no privilege): no hosts can be made here: {error:#}");
                None
            }
        }
    }

    fn set_up(&mut self) -> Result<()> {
        self.add(SWITCH)?;
        self.ip(SWITCH, "link add name bridge type bridge")?;
        self.ip(SWITCH, "link set bridge up")?;
        for (name, address) in self.hosts.clone() {
            self.add(name)?;
            let cable = format!("veth peer name eth0 netns {}", self.full(name));
            self.ip(SWITCH, &format!("link add name {name} type {cable}"))?;
            self.ip(SWITCH, &format!("link set dev {name} master bridge up"))?;
            self.ip(name, "link set lo up")?;
            self.ip(name, &format!("address add {address}/24 dev eth0"))?;
            self.ip(name, "link set eth0 up")?;
        }
        Ok(())
    }

    fn full(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn add(&mut self, name: &'static str) -> Result<()> {
        run(Command::new("ip").args(["netns", "add", &self.full(name)]))?;
        self.names.push(name);
        Ok(())
    }

    /// Runs `ip` on a host.
    fn ip(&self, name: &str, arguments: &str) -> Result<()> {
        run(Command::new("ip").args(["-n", &self.full(name)]).args(arguments.split(' ')))
    }

    /// A program to be run on a host.
    #[must_use]
    pub fn command(&self, host: &str, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.full(host)]).arg(program).stdin(Stdio::null());
        command
    }

    /// The file of a host's network namespace.
    #[must_use]
    pub fn path(&self, host: &str) -> String {
        format!("/run/netns/{}", self.full(host))
    }

    /// Does something in a thread on this host. Threads and programs started there are on it, too.
    ///
    /// # Errors
    /// When the thread cannot go there.
    pub fn on<T: Send>(&self, host: &str, work: impl FnOnce() -> T + Send) -> Result<T> {
        inside(&self.path(host), work)
    }

    /// Pulls a host's cable.
    ///
    /// # Errors
    /// When the system refuses, as in the next ones.
    pub fn cut(&self, host: &str) -> Result<()> {
        self.ip(SWITCH, &format!("link set dev {host} down"))
    }

    /// Plugs a host's cable in again.
    ///
    /// # Errors
    /// As [`Namespaces::cut`].
    pub fn plug_in(&self, host: &str) -> Result<()> {
        self.ip(SWITCH, &format!("link set dev {host} up"))
    }

    /// What one host sends to another is lost without a word; not what it is sent.
    ///
    /// # Errors
    /// As [`Namespaces::cut`].
    pub fn lose(&self, from: &str, to: &str) -> Result<()> {
        let (_, address) = self.hosts.iter().find(|(name, _)| *name == to).context("a host")?;
        self.ip(from, &format!("neigh replace {address} lladdr {NOWHERE} dev eth0 nud permanent"))
    }

    /// One host's packets of more than 1,400 bytes do not reach another, as with a wrong MTU. It needs `nft`.
    ///
    /// # Errors
    /// As [`Namespaces::cut`].
    pub fn lose_large(&self, from: &str, to: &str) -> Result<()> {
        let (_, address) = self.hosts.iter().find(|(name, _)| *name == from).context("a host")?;
        run(self.command(to, "nft").arg(format!(
            "add table ip loss; add chain ip loss input {{ type filter hook input priority 0; }}; \
             add rule ip loss input ip saddr {address} meta length > 1400 drop"
        )))
    }

    /// Gives a host the package's kernel settings. It then also sends each TCP segment as a packet of its own, as a
    /// real network card does.
    ///
    /// # Errors
    /// As [`Namespaces::cut`].
    pub fn configure_tcp(&self, host: &str) -> Result<()> {
        self.ip(host, "link set eth0 gso_max_segs 1")?;
        let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/sysctl.conf");
        run(self.command(host, "sysctl").args(["--quiet", "-p", settings]))
    }

    /// Large packets reach a host again.
    ///
    /// # Errors
    /// As [`Namespaces::cut`].
    pub fn pass_large(&self, to: &str) -> Result<()> {
        run(self.command(to, "nft").arg("delete table ip loss"))
    }

    /// All cables are in, and nothing is lost through [`Namespaces::lose`].
    ///
    /// # Errors
    /// As [`Namespaces::cut`].
    pub fn mend(&self) -> Result<()> {
        for (host, _) in &self.hosts {
            self.plug_in(host)?;
            self.ip(host, "neigh flush dev eth0 nud permanent")?;
        }
        Ok(())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        self.names.iter().for_each(|name| remove(&self.full(name)));
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    match output.status.success() {
        true => Ok(()),
        false => bail!("{command:?}: {}", said.trim()),
    }
}

fn kill_all(namespace: &str) {
    loop {
        let listed = Command::new("ip").args(["netns", "pids", namespace]).output();
        let listed = listed.map(|output| output.stdout).unwrap_or_default();
        let text = String::from_utf8_lossy(&listed).into_owned();
        let pids: Vec<u32> = text.lines().filter_map(|line| line.trim().parse().ok()).collect();
        if pids.is_empty() {
            return;
        }
        pids.iter().for_each(|pid| signal(*pid, libc::SIGKILL));
        std::thread::sleep(std::time::Duration::from_millis(10));
        pids.into_iter().for_each(collect);
    }
}

fn remove(namespace: &str) {
    kill_all(namespace);
    if let Err(error) = run(Command::new("ip").args(["netns", "delete", namespace])) {
        eprintln!("{error:#}");
    }
}

/// What a test left that was itself killed.
fn remove_left() {
    for entry in std::fs::read_dir("/run/netns").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !std::path::Path::new("/proc").join(pid).exists()) {
            remove(&name);
        }
    }
}

/// Does something in a thread that is in the network namespace at this path.
pub(crate) fn inside<T: Send>(path: &str, work: impl FnOnce() -> T + Send) -> Result<T> {
    let namespace = File::open(path).with_context(|| format!("open {path}"))?;
    let work = move || {
        // SAFETY: setns(2) touches no memory of ours, and the descriptor is open.
        let entered = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
        ensure!(entered == 0, "enter {path}: {}", std::io::Error::last_os_error());
        Ok(work())
    };
    std::thread::scope(|scope| match scope.spawn(work).join() {
        Ok(done) => done,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}
