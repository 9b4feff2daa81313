//! The agent's child processes. Each works in a directory of its own and is found by it, so there is no pid file that
//! a crash could leave out.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use system::processes::{INSTANCE_PROGRAMS, Process, signal_all, working_in};

/// Names the router's directory and log.
pub const ROUTER_NAME: &str = "endpoints";

/// How long a clean shutdown may take; a kill loses no committed data.
const STOPS_WITHIN: Duration = Duration::from_secs(70);
const KILLED_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// A directory's process, with its handle if this process is its parent.
type Entry = Option<(Process, Option<Child>)>;

/// The children, by their directories.
#[derive(Debug, Default)]
pub(crate) struct Children(Mutex<BTreeMap<PathBuf, Entry>>);

/// Whether this is a daemon or a router, rather than a database server or an operator's command.
pub fn is_service(process: Process) -> bool {
    matches!(process.first_argument().as_deref(), Some(b"compute" | b"router"))
}

impl Children {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Entry>> {
        env::lock(&self.0)
    }

    /// The child in this directory. All processes are searched the first time, and when the known one has exited.
    pub fn find(&self, dir: &Path) -> Option<Process> {
        let mut children = self.lock();
        match children.get_mut(dir) {
            Some(None) => return None,
            Some(Some((process, _))) if process.lives() => return Some(*process),
            Some(Some((_, Some(child)))) => drop(child.wait()),
            _ => {}
        }
        drop(children);
        let found = working_in(dir, INSTANCE_PROGRAMS).into_iter().filter(|it| is_service(*it));
        let found = found.min_by_key(|process| process.started);
        if let Some(Process { pid, .. }) = found {
            tracing::info!(pid, dir = %dir.display(), "adopted a running process");
        }
        self.lock().insert(dir.to_owned(), found.map(|process| (process, None)));
        found
    }

    /// Starts a child in this directory, with its output appended to `log`.
    pub fn spawn(&self, mut command: Command, dir: &Path, log: &Path) -> anyhow::Result<Process> {
        // volatile: a log
        let file = OpenOptions::new().create(true).append(true).open(log);
        let file = file.with_context(|| format!("cannot open {}", log.display()))?;
        command.stdout(file.try_clone().context("cannot redirect output to the log")?).stderr(file);
        // In a group of its own, the terminal's Ctrl-C does not reach it.
        let child = command.process_group(0).current_dir(dir).stdin(Stdio::null()).spawn();
        let child =
            child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        let process = Process::of_child(child.id()).context("cannot find a child in /proc")?;
        self.lock().insert(dir.to_owned(), Some((process, Some(child))));
        Ok(process)
    }

    /// Forgets a directory that no longer exists.
    pub fn forget(&self, dir: &Path) {
        self.lock().remove(dir);
    }
}

fn wait_until(limit: Duration, done: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !done() {
        if begun.elapsed() > limit {
            return false;
        }
        std::thread::sleep(POLL_EVERY);
    }
    true
}

/// Shuts a daemon or a router down, and kills it if that takes too long.
pub(crate) fn stop_process(process: Process) -> anyhow::Result<()> {
    process.signal(Signal::TERM)?;
    process.signal(Signal::CONT)?;
    if !wait_until(STOPS_WITHIN, || !process.lives()) {
        tracing::warn!(pid = process.pid, "clean shutdown did not finish; killing the process");
        process.signal(Signal::KILL)?;
    }
    Ok(())
}

/// Shuts a daemon down, then kills whatever is left in its directory: a server cannot stop cleanly without it.
pub(crate) fn stop(daemon: Option<Process>, dir: &Path) -> anyhow::Result<()> {
    daemon.map(stop_process).transpose()?;
    let look = || working_in(dir, INSTANCE_PROGRAMS);
    let is_gone =
        signal_all(Signal::KILL, look)? == 0 || wait_until(KILLED_WITHIN, || look().is_empty());
    ensure!(is_gone, "processes in {} do not exit", dir.display());
    Ok(())
}
