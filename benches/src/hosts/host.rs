//! A simulated host: a cgroup, a disk and a set of cores.
//!
//! The database host has the machine's first core. All other hosts and the clients share the rest.

use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::cgroup::Cgroup;
use super::disk::Disk;
use super::plan::Layout;
use super::site::Site;

/// The name of the host with the primary or the writer.
pub(crate) const DATABASE_HOST: &str = "db";

static DATABASE_CORE: OnceLock<usize> = OnceLock::new();

/// Moves this process, and what it starts, to the other cores.
pub(super) fn leave_database_core() -> Result<()> {
    let mut cores = sched_getaffinity(None)?;
    ensure!(cores.count() >= 2, "this benchmark needs at least two cores");
    let first = (0..CpuSet::MAX_CPU).find(|core| cores.is_set(*core)).context("a core")?;
    cores.unset(*DATABASE_CORE.get_or_init(|| first));
    Ok(sched_setaffinity(None, &cores)?)
}

/// The core that only the database host uses.
pub(super) fn database_core() -> Result<usize> {
    DATABASE_CORE.get().copied().context("no core has been set aside")
}

/// Its processes are killed when it is dropped, before its disk is unmounted.
pub(crate) struct Host {
    pub name: &'static str,
    pub memory_bytes: u64,
    pub(super) cgroup: Cgroup,
    pub(super) disk: Disk,
}

impl Host {
    /// Its memory has no limit yet.
    pub fn create(site: &Site, layout: Layout, name: &'static str) -> Result<Host> {
        let full_name = format!("{}-{name}", layout.name());
        let disk = Disk::mount(site.dir.join(&full_name), site.disk_bytes)?;
        let cgroup = Cgroup::create(&full_name)?;
        Ok(Host { name, memory_bytes: site.memory_megabytes << 20, cgroup, disk })
    }

    /// Where its disk is mounted.
    pub fn dir(&self) -> &Path {
        &self.disk.dir
    }

    /// A stock server's data directory. If there is none, `create` makes one under another name, so that an interruption
    /// leaves no half of one.
    pub fn data_directory(&self, create: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let (dir, new) = (self.dir().join("data"), self.dir().join("new"));
        if !dir.exists() {
            if new.exists() {
                fs::remove_dir_all(&new)?;
            }
            create(&new)?;
            fs::rename(new, &dir)?;
        }
        Ok(dir)
    }

    /// Makes a command start on this host. Memory stays charged where it was first used, so a process cannot be moved later.
    pub fn place(&self, command: &mut Command) -> Result<()> {
        let entrances = self.cgroup.open_entrances()?;
        let mut cores = sched_getaffinity(None)?;
        if self.name == DATABASE_HOST {
            cores = CpuSet::new();
            cores.set(database_core()?);
        }
        let enter = move || {
            entrances.iter().try_for_each(|mut file| file.write_all(b"0"))?;
            Ok(sched_setaffinity(None, &cores)?)
        };
        // SAFETY: the closure only makes system calls, and allocates nothing.
        unsafe { command.pre_exec(enter) };
        Ok(())
    }

    /// Limits its memory, with nothing left in the page cache from before.
    pub fn limit_memory(&self) -> Result<()> {
        crate::disk::evict(self.dir())?;
        self.cgroup.limit_memory(self.memory_bytes).with_context(|| {
            format!("the processes on host {} may need more than --memory", self.name)
        })
    }
}
