//! Holds an instance to its size, with cgroups.
//!
//! Under systemd the instance gets a scope, because a service cannot be restarted while it has cgroups with
//! controllers below it. Otherwise it gets cgroups below the agent's own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use anyhow::Context as _;
use registry::sizes::Size;
use rustix::fs::{Access, access};

const MOUNT: &str = "/sys/fs/cgroup";
const PERIOD_US: u64 = 100_000;
/// Given where systemd takes them. Without the first it stops a whole scope when the kernel has killed one of its
/// processes, and without the second it may replace `$NAME` in the instance's arguments.
const WHERE_KNOWN: [&str; 2] = ["--property=OOMPolicy=continue", "--expand-environment=no"];
const SCOPE: [&str; 3] = ["--scope", "--quiet", "--collect"];
/// Joins the cgroups whose files are listed before `--`, and becomes the program after it.
const JOIN: &str =
    r#"while [ "$1" != -- ]; do echo $$ > "$1" || exit; shift; done; shift; exec "$@""#;

#[derive(Debug)]
pub(super) enum Limits {
    Systemd,
    /// The cgroups below which this process may create others that have controllers.
    Direct(Vec<PathBuf>),
}

fn has_memory_controller(list: &Path) -> bool {
    fs::read_to_string(list).is_ok_and(|list| list.contains("memory"))
}

fn systemd_run_succeeds(arguments: &[&str]) -> bool {
    let mut command = Command::new("systemd-run");
    command
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .is_ok_and(|output| output.status.success())
}

/// Tries it on an empty scope. The version does not tell, because distributions backport settings.
fn systemd_takes(option: &str) -> bool {
    systemd_run_succeeds(&[&SCOPE[..], &[option, "--", "true"]].concat())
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
        if Path::new("/run/systemd/system").exists() && systemd_run_succeeds(&["--version"]) {
            return Limits::Systemd;
        }
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Limits::Direct(own.lines().filter_map(parent).collect())
    }

    pub fn are_enforced(&self) -> bool {
        let mount = Path::new(MOUNT);
        match self {
            Limits::Systemd => {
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
            // For every start, since systemd is upgraded while the agent runs.
            Limits::Systemd => scope(name, size, systemd_takes),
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
    // volatile: the kernel's files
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

fn scope(name: &str, size: Size, is_known: impl Fn(&str) -> bool) -> Command {
    let mut command = Command::new("systemd-run");
    // A server that has outlived its daemon still has the last scope.
    let unit = format!("--unit={name}-{:x}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
    command.args(SCOPE).args(["--description=Sixfold instance", &unit]);
    command.args([
        format!("--property=MemoryMax={}", size.memory_bytes),
        format!("--property=CPUQuota={}%", 100 * size.cpus),
    ]);
    // At a shutdown, that service hands the writers over first.
    command.arg("--property=Before=sixfold-instances.service");
    command.args(WHERE_KNOWN.into_iter().filter(|option| is_known(option)));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_gets_each_optional_setting_that_systemd_takes() -> anyhow::Result<()> {
        let size = Size::of_class("db.t4g.micro").context("a class")?;
        // As on Debian 12.
        let command = scope("one", size, |option| option.contains("OOMPolicy"));
        let has = |option: &str| command.get_args().any(|given| given == option);
        assert_eq!(WHERE_KNOWN.map(has), [true, false]);
        Ok(())
    }
}
