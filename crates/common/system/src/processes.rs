//! Local processes: whether one is alive, which ones work in a directory, and sending them signals.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use procfs::process::{Stat, all_processes};
use procfs::{Current as _, Uptime, ticks_per_second};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// One process: its number and when it started, so that a number given out again is not mistaken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Process id.
    pub pid: u32,
    /// Start time in clock ticks since boot, which tells it from a later process with the same id.
    pub started: u64,
}

impl Process {
    /// The process with this number, if it lives (a dead one that nobody has collected does not).
    pub fn find(pid: u32) -> Option<Process> {
        let stat = stat(pid)?;
        // The first thread may be dead while others still hold sockets, locks and memory.
        let gone = matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1;
        (!gone).then_some(Process { pid, started: stat.starttime })
    }

    /// A child of this process that it has not collected yet: it may have ended already.
    pub fn of_child(pid: u32) -> Option<Process> {
        stat(pid).map(|stat| Process { pid, started: stat.starttime })
    }

    /// What the pid file says, if that process still lives.
    pub fn from_file(path: &Path) -> Option<Process> {
        let text = fs::read_to_string(path).ok()?;
        let (pid, started) = text.trim().split_once(' ')?;
        let written = Process { pid: pid.parse().ok()?, started: started.parse().ok()? };
        (Process::find(written.pid) == Some(written)).then_some(written)
    }

    /// Writes the pid file.
    pub fn write_file(self, path: &Path) -> anyhow::Result<()> {
        // volatile: no process outlives the machine, and a file that does not parse names none
        fs::write(path, format!("{} {}\n", self.pid, self.started))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Whether it lives.
    pub fn lives(self) -> bool {
        Process::find(self.pid) == Some(self)
    }

    /// Whether it stands still (SIGSTOP).
    pub fn is_stopped(self) -> bool {
        stat(self.pid).is_some_and(|stat| matches!(stat.state, 'T' | 't'))
    }

    /// Whether its program has been replaced or removed since it started.
    pub fn is_outdated(self) -> bool {
        let program = entry(self.pid).and_then(|entry| entry.exe().ok());
        program.is_some_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
    }

    /// Whether its program, or a library that it has loaded, has been replaced or removed since.
    #[doc(hidden)]
    pub fn runs_replaced_code(self) -> bool {
        let maps = || fs::read(format!("/proc/{}/maps", self.pid)).unwrap_or_default();
        self.is_outdated() || String::from_utf8_lossy(&maps()).lines().any(is_replaced_library)
    }

    /// The word after the program's name on its command line.
    #[doc(hidden)]
    pub fn first_argument(self) -> Option<Vec<u8>> {
        let is_emulated = entry(self.pid)?.exe().is_ok_and(|exe| is_emulator(&exe));
        let line = std::fs::read(format!("/proc/{}/cmdline", self.pid)).ok()?;
        line.split(|byte| *byte == 0).nth(if is_emulated { 3 } else { 1 }).map(<[u8]>::to_vec)
    }

    /// The processes that any of its threads has started.
    #[doc(hidden)]
    pub fn children(self) -> Vec<Process> {
        let Ok(entries) = all_processes() else { return Vec::new() };
        let own = entries.flatten().filter(|entry| {
            entry.stat().is_ok_and(|stat| u32::try_from(stat.ppid) == Ok(self.pid))
        });
        own.filter_map(|entry| Process::find(u32::try_from(entry.pid).ok()?)).collect()
    }

    /// How long it has been running.
    pub fn age(self) -> Duration {
        let uptime = Uptime::current().map(|uptime| uptime.uptime_duration()).unwrap_or_default();
        uptime.saturating_sub(Duration::from_millis(self.started * 1000 / ticks_per_second()))
    }

    /// Its working directory.
    pub fn cwd(self) -> Option<PathBuf> {
        entry(self.pid)?.cwd().ok()
    }

    /// Whether its working directory is `dir` or below it.
    #[doc(hidden)]
    pub fn works_in(self, dir: &Path) -> bool {
        let identity =
            |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        let Ok(dir) = dir.canonicalize() else { return false };
        // In another mount namespace or root, the same directory may have another path.
        let (wanted, mut path) = (identity(&dir), PathBuf::from(format!("/proc/{}/cwd", self.pid)));
        let mut below = None;
        while let Some(here) = identity(&path).filter(|here| Some(*here) != below) {
            if Some(here) == wanted {
                return true;
            }
            below = Some(here);
            path.push("..");
        }
        // A directory that was deleted has only its path.
        self.cwd().is_some_and(|cwd| cwd.starts_with(&dir))
    }

    /// Sends a signal; true unless the process is gone.
    pub fn signal(self, signal: Signal) -> anyhow::Result<bool> {
        if !self.lives() {
            return Ok(false);
        }
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        match kill_process(pid.context("invalid process id")?, signal) {
            Ok(()) => Ok(true),
            Err(Errno::SRCH) => Ok(false),
            Err(Errno::PERM) => bail!(
                "no permission to signal process {}; run this as the user who started the cluster",
                self.pid
            ),
            Err(error) => Err(error).with_context(|| format!("cannot signal process {}", self.pid)),
        }
    }

    /// Kills it and its children, without waiting for them and without touching a disk.
    ///
    /// # Errors
    /// When it belongs to another user.
    #[doc(hidden)]
    pub fn kill_with_children(self) -> anyhow::Result<()> {
        // Stopped first, so that it starts no further children.
        if !self.signal(Signal::STOP)? {
            return Ok(());
        }
        let children =
            entry(self.pid).and_then(|entry| entry.task_main_thread().ok()?.children().ok());
        let children = children.into_iter().flatten().filter_map(Process::find);
        let outcomes: Vec<_> = children.chain([self]).map(|one| one.signal(Signal::KILL)).collect();
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }
}

/// Takes a line of a process's `maps`. Shared memory, and the libraries that a process unpacks for itself, are deleted too,
/// but no restart would change that.
fn is_replaced_library(line: &str) -> bool {
    let path = line.find('/').and_then(|at| line[at..].strip_suffix(" (deleted)"));
    let is_executable = line.split(' ').nth(1).is_some_and(|access| access.contains('x'));
    let is_installed =
        |path: &str| ["/usr/", "/lib", "/opt/"].iter().any(|dir| path.starts_with(dir));
    is_executable && path.is_some_and(|path| is_installed(path) && path.contains(".so"))
}

fn entry(pid: u32) -> Option<procfs::process::Process> {
    procfs::process::Process::new(pid.try_into().ok()?).ok()
}

fn stat(pid: u32) -> Option<Stat> {
    entry(pid)?.stat().ok()
}

/// Programs that work in an instance's directory on our behalf.
pub const INSTANCE_PROGRAMS: &[&str] = &["sixfold", "postgres", "initdb", "mariadbd", "mysqld"];

/// Every living process but this one that runs one of `programs` with its working directory at or
/// below `dir`. An operator's shell or editor there is not one of them.
pub fn working_in(dir: &Path, programs: &[&str]) -> Vec<Process> {
    let Ok(entries) = all_processes() else { return Vec::new() };
    let wanted =
        entries.flatten().filter(|entry| program(entry).is_some_and(|exe| runs(&exe, programs)));
    let pids = wanted.filter_map(|entry| u32::try_from(entry.pid).ok());
    let others = pids.filter(|pid| *pid != std::process::id()).filter_map(Process::find);
    others.filter(|process| process.works_in(dir)).collect()
}

/// An emulated process's command line is the emulator, the program, and the program's own command line.
fn is_emulator(exe: &Path) -> bool {
    runs(exe, &["qemu-aarch64"])
}

fn program(entry: &procfs::process::Process) -> Option<PathBuf> {
    let exe = entry.exe().ok()?;
    if is_emulator(&exe) { entry.cmdline().ok()?.get(1).map(PathBuf::from) } else { Some(exe) }
}

fn runs(exe: &Path, programs: &[&str]) -> bool {
    // A program that was rebuilt meanwhile shows as deleted.
    let name = exe.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    programs.contains(&name.trim_end_matches(" (deleted)"))
}

/// Waits until none of what `look` finds is left; false when `limit` is over first.
pub fn wait_gone(limit: Duration, look: impl Fn() -> Vec<Process>) -> bool {
    let begun = Instant::now();
    while !look().is_empty() {
        if begun.elapsed() > limit {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    true
}

/// Signals whatever `look` finds until it finds nobody who was not signalled yet: processes that
/// are forked meanwhile are caught, too.
pub fn signal_all(signal: Signal, look: impl Fn() -> Vec<Process>) -> anyhow::Result<usize> {
    let mut told: Vec<Process> = Vec::new();
    loop {
        let new: Vec<Process> = look().into_iter().filter(|p| !told.contains(p)).collect();
        if new.is_empty() {
            return Ok(told.len());
        }
        for process in new {
            process.signal(signal)?;
            told.push(process);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_installed_libraries_count_as_replaced() {
        let is_replaced = |access: &str, path: &str| {
            super::is_replaced_library(&format!("7f00-7f10 {access} 0001f000 fe:00 42    {path}"))
        };
        assert!(is_replaced("r-xp", "/usr/lib/x86_64-linux-gnu/libssl.so.3 (deleted)"));
        assert!(is_replaced("r-xp", "/usr/lib/postgresql/15/lib/plpgsql.so.dpkg-new (deleted)"));
        assert!(!is_replaced("r-xp", "/usr/lib/x86_64-linux-gnu/libssl.so.3"));
        assert!(!is_replaced("r--p", "/usr/lib/locale/locale-archive (deleted)"));
        assert!(!is_replaced("rw-s", "/dev/zero (deleted)"));
        assert!(!is_replaced("r-xp", "/memfd:libsixfold_shim.so (deleted)"));
    }

    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_child_is_found_by_its_directory_stopped_woken_and_killed() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut child =
            Command::new("sleep").arg("60").current_dir(dir.path()).spawn().expect("started");
        let look = || working_in(dir.path(), &["sleep"]);
        assert!(working_in(dir.path(), INSTANCE_PROGRAMS).is_empty(), "not ours to signal");
        assert_eq!(look().iter().map(|p| p.pid).collect::<Vec<_>>(), [child.id()]);
        let process = look()[0];
        assert_eq!(signal_all(Signal::STOP, look).expect("ours"), 1);
        let begun = Instant::now();
        while !process.is_stopped() {
            assert!(begun.elapsed() < Duration::from_secs(5));
        }
        signal_all(Signal::KILL, look).expect("ours");
        assert!(wait_gone(Duration::from_secs(5), look), "a zombie counts as gone");
        child.wait().expect("collected");
        assert!(!process.signal(Signal::KILL).expect("gone"));
    }

    #[test]
    fn a_process_is_found_that_knows_the_directory_by_another_path() {
        if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|of| of.success())
        {
            return println!("skipped (no privilege): a mount namespace needs root");
        }
        let [dir, alias] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        fs::create_dir(dir.path().join("data")).expect("created");
        let script = r#"mount --bind "$0" "$1" && cd "$1/data" && echo && exec cat"#;
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "sh", "-c", script]).args([dir.path(), alias.path()]);
        let mut child =
            shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started");
        child.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("it is there");
        let found = working_in(dir.path(), &["sh", "dash", "bash", "cat"]);
        child.wait().expect("it ends with its input");
        assert_eq!(Vec::from_iter(found.iter().map(|process| process.pid)), [child.id()]);
    }

    #[test]
    fn a_pid_file_of_another_life_is_nobody() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.pid");
        let me = Process::find(std::process::id()).expect("alive");
        me.write_file(&path).expect("written");
        assert_eq!(Process::from_file(&path), Some(me));
        Process { started: me.started + 1, ..me }.write_file(&path).expect("written");
        assert_eq!(Process::from_file(&path), None);
    }
}
