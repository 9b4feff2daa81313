//! The cgroup of one host, in whichever version has the machine's memory controller.
//!
//! With version 1 it lies below the benchmark's own cgroup. Version 2 allows no controllers below a cgroup that has processes,
//! so there it lies below the root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use super::throttle::DiskLimits;

const ROOT: &str = "/sys/fs/cgroup";
/// How long killed processes may take to leave.
const EMPTIED_WITHIN: Duration = Duration::from_secs(30);

/// When dropped, it kills its processes and is removed.
pub(super) struct Cgroup {
    is_unified: bool,
    /// The memory controller's comes first, and then the disk's. Version 2 has only one.
    directories: Vec<PathBuf>,
}

fn write(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).with_context(|| format!("cannot write `{value}` to {}", path.display()))
}

/// A process's version 1 cgroup for one controller, from the text of `/proc/PID/cgroup`.
fn path_for<'a>(controller: &str, memberships: &'a str) -> Option<&'a str> {
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then(|| path.trim_start_matches('/'))
    })
}

impl Cgroup {
    pub fn create(host: &str) -> Result<Cgroup> {
        let (root, name) = (Path::new(ROOT), format!("sixfold-{}-{host}", std::process::id()));
        let is_unified = root.join("cgroup.controllers").exists();
        let parents = if is_unified {
            write(&root.join("cgroup.subtree_control"), "+memory +io +cpu")
                .context("cannot enable the cgroup controllers; a container may not allow that")?;
            vec![root.to_owned()]
        } else {
            let own = fs::read_to_string("/proc/self/cgroup")?;
            let parent = |controller| {
                let path = path_for(controller, &own)
                    .with_context(|| format!("this machine has no `{controller}` cgroups"))?;
                Ok(root.join(controller).join(path))
            };
            ["memory", "blkio", "cpu"].map(parent).into_iter().collect::<Result<_>>()?
        };
        let mut cgroup = Cgroup { is_unified, directories: Vec::new() };
        for directory in parents.iter().map(|parent| parent.join(&name)) {
            fs::create_dir(&directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
            cgroup.directories.push(directory);
        }
        Ok(cgroup)
    }

    fn memory_file(&self, name: &str) -> PathBuf {
        self.directories[0].join(name)
    }

    fn disk_file(&self, name: &str) -> PathBuf {
        self.directories[usize::from(!self.is_unified)].join(name)
    }

    /// A process joins the cgroup by writing `0` to each of these.
    pub fn open_entrances(&self) -> Result<Vec<File>> {
        let open =
            |dir: &PathBuf| Ok(File::options().write(true).open(dir.join("cgroup.procs"))?);
        self.directories.iter().map(open).collect()
    }

    /// Limits its memory, including the page cache, and keeps it from swapping.
    pub fn limit_memory(&self, bytes: u64) -> Result<()> {
        let (limit, swap) = if self.is_unified {
            ("memory.max", "memory.swap.max")
        } else {
            ("memory.limit_in_bytes", "memory.swappiness")
        };
        // A kernel without swap lacks that file.
        if self.memory_file(swap).exists() {
            write(&self.memory_file(swap), "0")?;
        }
        write(&self.memory_file(limit), &bytes.to_string())
    }

    fn memory_figure(&self, file: &str, name: &str) -> Result<u64> {
        let text = fs::read_to_string(self.memory_file(file))?;
        let figure = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(figure.with_context(|| format!("{file} has no `{name}`"))?.parse()?)
    }

    pub fn killed_for_memory(&self) -> Result<u64> {
        let file = if self.is_unified { "memory.events" } else { "memory.oom_control" };
        self.memory_figure(file, "oom_kill")
    }

    /// Version 1 does not charge the kernel's writing of dirty pages to any cgroup.
    pub fn limits_writeback(&self) -> bool {
        self.is_unified
    }

    /// Only for version 1.
    pub fn dirty_bytes(&self) -> Result<u64> {
        self.memory_figure("memory.stat", "dirty")
    }

    /// Puts the calling thread under the disk's limits. Only for version 1.
    pub fn limit_this_thread(&self) -> Result<()> {
        write(&self.disk_file("tasks"), "0")
    }

    /// Limits reads and writes of the device with this `MAJOR:MINOR`; `None` lifts the limits.
    pub fn limit_disk(&self, device: &str, limits: Option<[DiskLimits; 2]>) -> Result<()> {
        let values = limits
            .map(|[read, write]| [read.operations, read.bytes, write.operations, write.bytes]);
        let (names, none) = if self.is_unified {
            (["riops", "rbps", "wiops", "wbps"], "max")
        } else {
            (["read_iops", "read_bps", "write_iops", "write_bps"], "0")
        };
        for (index, name) in names.into_iter().enumerate() {
            let value = values.map_or(none.to_owned(), |values| values[index].to_string());
            if self.is_unified {
                write(&self.disk_file("io.max"), &format!("{device} {name}={value}"))?;
            } else {
                let file = self.disk_file(&format!("blkio.throttle.{name}_device"));
                write(&file, &format!("{device} {value}"))?;
            }
        }
        Ok(())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let begun = Instant::now();
        for directory in &self.directories {
            while let Err(error) = fs::remove_dir(directory) {
                if begun.elapsed() > EMPTIED_WITHIN {
                    eprintln!("cannot remove {}: {error}", directory.display());
                    break;
                }
                let members = fs::read_to_string(directory.join("cgroup.procs"));
                let members = members.unwrap_or_default();
                // With version 1, a thread that has just ended may still list this process.
                let others = members.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
                for pid in others.filter(|pid| *pid != rustix::process::getpid()) {
                    kill_process(pid, Signal::KILL).ok();
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_is_found_by_its_whole_name_among_those_that_are_mounted_together() {
        let memberships = "5:cpuset:/other\n4:cpu,cpuacct:/jobs/a:b\n3:memory:/\n0::/unified\n";
        assert_eq!(path_for("cpu", memberships), Some("jobs/a:b"));
        assert_eq!(path_for("memory", memberships), Some(""));
        assert_eq!(path_for("blkio", memberships), None);
    }
}
