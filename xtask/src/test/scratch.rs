//! The temporary directories of a test run: in memory where there is enough of it, and on disk for the
//! tests whose subject is the disk. They are removed afterwards, unless `SIXFOLD_KEEP` is set.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::suites::is_within;

const MEMORY: &str = "/dev/shm";
/// Short, because paths of Unix sockets may not exceed 107 bytes. The runner's process id follows.
const PREFIX: &str = "sixfold-t";
/// Jobs that always use a real file system: direct I/O, syncs, sparse files, a cluster's restart.
const ON_DISK: &[&str] =
    &["disks", "segstore_it::real", "node_it::disks", "shim_it::postgres", "e2e::lifecycle"];

#[derive(Debug)]
pub(super) struct Scratch {
    disk: PathBuf,
    memory: Option<PathBuf>,
    files: Cell<u32>,
}

impl Scratch {
    /// Directories for jobs that take so many bytes at a time.
    pub(super) fn new(bytes: u64, may_use_memory: bool) -> Result<Scratch> {
        let disk = create_in(&std::env::temp_dir())?;
        let mut scratch = Scratch { disk, memory: None, files: Cell::new(0) };
        if may_use_memory {
            match in_memory(bytes) {
                Ok(directory) => scratch.memory = Some(directory),
                Err(why) => eprintln!("test files go to disk, which is slower: {why:#}"),
            }
        }
        create_shared(&scratch.cache())?;
        Ok(scratch)
    }

    /// A job's `TMPDIR`.
    pub(super) fn directory_for(&self, job: &str) -> &Path {
        self.memory
            .as_ref()
            .filter(|_| !ON_DISK.iter().any(|name| is_within(job, name)))
            .unwrap_or(&self.disk)
    }

    /// Where the tests of this run keep what they share.
    pub(super) fn cache(&self) -> PathBuf {
        self.memory.as_ref().unwrap_or(&self.disk).join("cache")
    }

    /// A path that was not given out before.
    pub(super) fn new_file(&self) -> PathBuf {
        self.disk.join(format!("output-{}", self.files.replace(self.files.get() + 1)))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for directory in self.memory.iter().chain([&self.disk]) {
            if std::env::var_os("SIXFOLD_KEEP").is_some() {
                eprintln!("kept until the next run: {}", directory.display());
            } else if let Err(error) = fs::remove_dir_all(directory) {
                eprintln!("cannot remove {}: {error}", directory.display());
            }
        }
    }
}

/// A directory in memory with so many bytes free, from which programs can be run.
fn in_memory(bytes: u64) -> Result<PathBuf> {
    remove_leftovers(Path::new(MEMORY));
    let free = free_bytes()?;
    let (free_mb, needed_mb) = (free >> 20, bytes >> 20);
    anyhow::ensure!(free >= bytes, "{MEMORY} has {free_mb} MB free, {needed_mb} MB are needed");
    let directory = create_in(Path::new(MEMORY))?;
    let probe = directory.join("probe");
    fs::write(&probe, "#!/bin/sh\n")?;
    fs::set_permissions(&probe, Permissions::from_mode(0o755))?;
    if let Err(error) = Command::new(&probe).status() {
        fs::remove_dir_all(&directory)?;
        return Err(error).with_context(|| format!("programs cannot be run from {MEMORY}"));
    }
    Ok(directory)
}

/// The least of what the file system, the machine and the container allow.
fn free_bytes() -> Result<u64> {
    let df = Command::new("df").args(["--output=avail", "-B1", MEMORY]).output().context("df")?;
    let df = String::from_utf8_lossy(&df.stdout);
    let file_system = df.lines().nth(1).and_then(|line| line.trim().parse::<u64>().ok());
    let file_system = file_system.with_context(|| format!("there is no {MEMORY}"))?;
    let meminfo = fs::read_to_string("/proc/meminfo")?;
    let available = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kilobytes = available.context("MemAvailable")?.trim().trim_end_matches(" kB");
    let limit = fs::read_to_string("/sys/fs/cgroup/memory.max").unwrap_or_default();
    let limit = limit.trim().parse().unwrap_or(u64::MAX);
    Ok(file_system.min(kilobytes.parse::<u64>()? << 10).min(limit))
}

fn create_in(parent: &Path) -> Result<PathBuf> {
    remove_leftovers(parent);
    let directory = parent.join(format!("{PREFIX}{}", std::process::id()));
    create_shared(&directory)?;
    Ok(directory)
}

/// Like `/tmp`: PostgreSQL runs as another user when tests run as root.
fn create_shared(directory: &Path) -> Result<()> {
    fs::create_dir(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(fs::set_permissions(directory, Permissions::from_mode(0o1777))?)
}

/// Removes the directories of runs that were interrupted.
fn remove_leftovers(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u32>().ok());
        let is_over =
            |pid| pid == std::process::id() || !Path::new(&format!("/proc/{pid}")).exists();
        if pid.is_some_and(is_over)
            && let Err(error) = fs::remove_dir_all(entry.path())
        {
            eprintln!("cannot remove {}: {error}", entry.path().display());
        }
    }
}
