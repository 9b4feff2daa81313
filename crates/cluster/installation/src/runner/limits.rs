//! Holds an instance to its size, with cgroups.
//!
//! Under systemd the instance gets a scope, because a service cannot be restarted while it has cgroups with
//! controllers below it. Otherwise it gets cgroups below the agent's own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::Context as _;
use registry::sizes::Size;
use rustix::fs::{Access, access};

const MOUNT: &str = "/sys/fs/cgroup";
const PERIOD_US: u64 = 100_000;
/// From this version on, systemd stops a whole scope when the kernel has killed one of its processes.
const STOPS_SCOPES_SINCE: u32 = 253;
/// Joins the cgroups whose files are listed before `--`, and becomes the program after it.
const JOIN: &str =
    r#"while [ "$1" != -- ]; do echo $$ > "$1" || exit; shift; done; shift; exec "$@""#;

#[derive(Debug)]
pub(super) enum Limits {
    /// With its version.
    Systemd(u32),
    /// The cgroups below which this process may create others that have controllers.
    Direct(Vec<PathBuf>),
}

fn has_memory_controller(list: &Path) -> bool {
    fs::read_to_string(list).is_ok_and(|list| list.contains("memory"))
}

fn systemd_version() -> Option<u32> {
    Path::new("/run/systemd/system").exists().then_some(())?;
    let output = Command::new("systemd-run").arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1)?.parse().ok()
}

/// For a line of `/proc/self/cgroup`.
fn parent(line: &str) -> Option<PathBuf> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let dir = Path::new(MOUNT).join(controllers).join(path.trim_start_matches('/'));
    let is_useful = controllers.split(',').any(|name| ["cpu", "memory"].contains(&name))
        || has_memory_controller(&dir.join("cgroup.subtree_control"));
    (is_useful && access(&dir, Access::WRITE_OK).is_ok()).then_some(dir)
}

impl Limits {
    pub const NONE: Limits = Limits::Direct(Vec::new());

    /// What this host offers to root.
    pub fn find() -> Limits {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        systemd_version().map_or_else(
            || Limits::Direct(own.lines().filter_map(parent).collect()),
            Limits::Systemd,
        )
    }

    pub fn are_enforced(&self) -> bool {
        let mount = Path::new(MOUNT);
        match self {
            Limits::Systemd(_) => {
                has_memory_controller(&mount.join("cgroup.controllers"))
                    || mount.join("memory/memory.limit_in_bytes").exists()
            }
            Limits::Direct(parents) => !parents.is_empty(),
        }
    }

    /// A command that becomes `inner` within the limits. `name` is unique to the instance.
    pub fn wrap(&self, inner: Command, name: &str, size: Size) -> anyhow::Result<Command> {
        let mut outer = match self {
            Limits::Direct(parents) if parents.is_empty() => return Ok(inner),
            Limits::Direct(parents) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", JOIN, "sh"]);
                for dir in parents.iter().map(|parent| parent.join(name)) {
                    create(&dir, size)
                        .with_context(|| format!("cannot set up the cgroup {}", dir.display()))?;
                    shell.arg(dir.join("cgroup.procs"));
                }
                shell
            }
            Limits::Systemd(version) => scope(name, size, *version),
        };
        outer.arg("--").arg(inner.get_program()).args(inner.get_args());
        for (variable, value) in inner.get_envs() {
            outer.env_remove(variable).envs(value.map(|value| (variable, value)));
        }
        Ok(outer)
    }

    /// After the instance has stopped.
    pub fn remove(&self, name: &str) {
        let Limits::Direct(parents) = self else { return };
        for parent in parents {
            fs::remove_dir(parent.join(name)).ok(); // an instance without a size has none
        }
    }
}

/// Each version of cgroups has some of these files.
fn create(dir: &Path, size: Size) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    let quota = size.cpus * PERIOD_US;
    let limits = [
        ("memory.max", size.memory_bytes),
        ("memory.limit_in_bytes", size.memory_bytes),
        ("cpu.max", quota),
        ("cpu.cfs_quota_us", quota),
    ];
    let mut present = limits.into_iter().filter(|(file, _)| dir.join(file).exists());
    present.try_for_each(|(file, value)| fs::write(dir.join(file), value.to_string()))
}

fn scope(name: &str, size: Size, version: u32) -> Command {
    let mut command = Command::new("systemd-run");
    // A server that has outlived its daemon still has the last scope.
    let unit = format!("--unit={name}-{:x}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
    command.args(["--scope", "--quiet", "--collect", "--description=Sixfold instance", &unit]);
    command.args([
        format!("--property=MemoryMax={}", size.memory_bytes),
        format!("--property=CPUQuota={}%", 100 * size.cpus),
    ]);
    // At a shutdown, that service hands the writers over first.
    command.arg("--property=Before=sixfold-instances.service");
    command.args((version >= STOPS_SCOPES_SINCE).then_some("--property=OOMPolicy=continue"));
    command.args((version > STOPS_SCOPES_SINCE).then_some("--expand-environment=no"));
    command
}
