//! Finding the binary under test; signalling processes and waiting for them.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// The binary under test, beside our own executable or, for a test, above its `build/PACKAGE/HASH/out`.
#[must_use]
pub fn sixfold_binary() -> PathBuf {
    let own = std::env::current_exe().expect("a process knows its own path");
    let dir = own.parent().expect("an executable lies in a directory");
    let above = dir.ancestors().nth(4).filter(|_| dir.ends_with("out"));
    above.unwrap_or(dir).join("sixfold")
}

/// The build's directory, for what is to be kept between runs.
#[must_use]
pub fn target_dir() -> PathBuf {
    let binary = sixfold_binary();
    let profile = binary.parent().and_then(Path::parent).expect("it lies in target/PROFILE");
    profile.to_owned()
}

/// Where `tools/install` unpacks the tests' tools.
#[must_use]
pub fn tools_dir() -> PathBuf {
    let link = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target").join("tools");
    link.canonicalize().unwrap_or(link)
}

/// Sends a signal to a process and all of its group.
pub fn signal_group(leader: u32, signal: i32) {
    // SAFETY: killpg(2) touches no memory of ours.
    unsafe { libc::killpg(libc::pid_t::try_from(leader).expect("a pid"), signal) };
}

/// Sends a signal to one process.
pub fn signal(pid: u32, signal: i32) {
    // SAFETY: kill(2) touches no memory of ours.
    unsafe { libc::kill(libc::pid_t::try_from(pid).expect("a pid"), signal) };
}

/// Waits for a child's end.
///
/// # Errors
/// When it is still there after `limit`.
pub fn wait_for_exit(child: &mut Child, limit: Duration) -> Result<std::process::ExitStatus> {
    let started = Instant::now();
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        ensure!(started.elapsed() < limit, "process {} does not end", child.id());
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub(super) fn terminate(child: &mut Child) {
    signal(child.id(), libc::SIGTERM);
    if wait_for_exit(child, Duration::from_secs(30)).is_err() {
        signal(child.id(), libc::SIGKILL);
        if let Err(error) = child.wait() {
            eprintln!("waiting for dev up: {error}");
        }
    }
}

/// Whether the tests run as root, so that instances run as `postgres`.
#[must_use]
pub fn is_root() -> bool {
    // SAFETY: geteuid(2) touches no memory.
    unsafe { libc::geteuid() == 0 }
}
