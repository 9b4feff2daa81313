//! SIGTERM and SIGINT as a count that loops look at; a supervisor's end as a SIGTERM.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, getpid, kill_process, pidfd_open};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

static REQUESTS: AtomicU32 = AtomicU32::new(0);

/// From now on SIGTERM and SIGINT are only counted.
pub fn install() -> anyhow::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT]).context("cannot handle signals")?;
    let count = move || {
        for _ in signals.forever() {
            REQUESTS.fetch_add(1, Ordering::Relaxed);
        }
    };
    let thread = std::thread::Builder::new().name("signals".to_owned());
    thread.spawn(count).map(drop).context("cannot start the signals thread")
}

/// How often the process was asked to stop.
pub fn requests() -> u32 {
    REQUESTS.load(Ordering::Relaxed)
}

/// Waits until the process is asked to stop.
pub fn wait() {
    while requests() == 0 {
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Asks this process to stop `grace` after process `supervisor` has ended, and ends it by force
/// `patience` later. Survives a change of user, unlike the kernel's parent-death signal.
pub fn follow(supervisor: u32, grace: Duration, patience: Duration) -> anyhow::Result<()> {
    let pid = i32::try_from(supervisor).ok().and_then(Pid::from_raw).context("--supervisor")?;
    let watched = match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(watched) => watched,
        Err(error) => bail!("the supervisor (process {supervisor}) is not running: {error}"),
    };
    let work = move || {
        while poll(&mut [PollFd::new(&watched, PollFlags::IN)], None).is_err() {}
        std::thread::sleep(grace);
        tracing::warn!(supervisor, "the supervisor exited; shutting down");
        if let Err(error) = kill_process(getpid(), Signal::TERM) {
            tracing::error!(%error, "cannot send SIGTERM to this process");
        }
        std::thread::sleep(patience);
        std::process::exit(1);
    };
    let thread = std::thread::Builder::new().name("supervisor".to_owned());
    thread.spawn(work).map(drop).context("cannot start a thread")
}
