//! Where the simulated hosts are kept, how large they are, and what this process must do before it creates any.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::{disk, host};

/// The default of `--dir`.
pub(crate) const USUAL_DIR: &str = "/var/tmp/sixfold-bench-hosts";
/// What a disk has for logs, besides three times the data. Images are sparse.
const SPARE_DISK_BYTES: u64 = 8 << 30;

/// The hosts of all systems that have the same data.
pub(crate) struct Site {
    root: PathBuf,
    /// The directory with the disks' images and the logs.
    pub dir: PathBuf,
    /// Of each host.
    pub memory_megabytes: u64,
    pub disk_bytes: u64,
}

impl Site {
    /// A site in the directory `name` below `root`.
    pub fn new(
        root: &Path,
        name: &str,
        memory_megabytes: u64,
        data_megabytes: u64,
    ) -> Result<Site> {
        let root = std::path::absolute(root)?;
        let disk_bytes = 3 * (data_megabytes << 20) + SPARE_DISK_BYTES;
        Ok(Site { dir: root.join(name), root, memory_megabytes, disk_bytes })
    }

    /// Creates the directories, and returns the lock on them. Call it before any thread is started. This process then has
    /// mounts of its own, and stays off the database host's core.
    pub fn enter(&self) -> Result<File> {
        ensure!(
            ::system::privileges::is_root(),
            "this benchmark needs root for its cgroups and loop devices; `sixfold-bench table` runs without"
        );
        disk::enter_own_mount_namespace()?;
        host::leave_database_core()?;
        ::system::signals::install()?;
        create_own_directory(&self.root)?;
        create_own_directory(&self.dir)?;
        let lock = File::create(self.root.join("lock"))?;
        lock.try_lock().context("another benchmark is using this --dir")?;
        Ok(lock)
    }
}

/// Root writes there, so it refuses a directory that another user has prepared.
fn create_own_directory(dir: &Path) -> Result<()> {
    ::system::private::create_passage(dir)
        .with_context(|| format!("cannot create {}", dir.display()))?;
    let found = fs::symlink_metadata(dir)?;
    ensure!(
        found.is_dir() && found.uid() == 0 && found.mode() & 0o022 == 0,
        "{} is not a directory that only root can change; choose another --dir",
        dir.display()
    );
    Ok(())
}
