//! Wall clocks that are wrong, and jump: each process has its own. Monotonic clocks go on as they are.

use std::ffi::CString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Mutex;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempPath;

use crate::cluster::open_to_everyone;

/// Debian's libfaketime, for programs with threads.
pub const LIBRARY: &str = if cfg!(target_arch = "aarch64") {
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"
} else {
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"
};

/// See the module's description.
#[derive(Debug)]
pub struct Clocks {
    dir: tempfile::TempDir,
    shared: Mutex<Vec<TempPath>>,
}

impl Clocks {
    /// All of them right; none where the library is not installed, and says so.
    ///
    /// # Errors
    /// When there is no room for them.
    pub fn new() -> Result<Option<Clocks>> {
        if !Path::new(LIBRARY).exists() {
            eprintln!(
                "skipped: no {LIBRARY}; `make install-suites` installs it (Debian's libfaketime)"
            );
            return Ok(None);
        }
        let dir = tempfile::Builder::new().prefix("sixfold-clocks-").tempdir()?;
        open_to_everyone(dir.path())?;
        let clocks = Clocks { dir, shared: Mutex::default() };
        clocks.set("date", 3_600)?;
        let [there, here] = [clocks.environment("date")?, Vec::new()].map(|environment| {
            Command::new("date").arg("+%s").envs(environment).output().context("run date")
        });
        let seconds = |output: Output| -> Result<i64> {
            Ok(String::from_utf8(output.stdout)?.trim().parse()?)
        };
        let ahead = seconds(there?)? - seconds(here?)?;
        ensure!((3_500..3_700).contains(&ahead), "a clock an hour ahead is {ahead} s ahead");
        Ok(Some(clocks))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a semaphore and shared memory that every user may open, and returns their names. The library would
    /// name its own after the process ID, and exits if a killed process with the same ID has left some behind.
    fn create_shared(&self) -> Result<String> {
        let memory = tempfile::Builder::new().prefix("sixfold-clock-").tempfile_in("/dev/shm")?;
        memory.as_file().set_len(4096)?;
        let name = memory.path().file_name().context("a file name")?.display().to_string();
        let c_name = CString::new(format!("/{name}"))?;
        // SAFETY: the name is a C string, and O_CREAT takes a mode and a value.
        let semaphore = unsafe { libc::sem_open(c_name.as_ptr(), libc::O_CREAT, 0o600, 1) };
        ensure!(semaphore != libc::SEM_FAILED, "sem_open: {}", std::io::Error::last_os_error());
        // SAFETY: it was just opened, and is not used again.
        unsafe { libc::sem_close(semaphore) };
        for path in
            [memory.into_temp_path(), TempPath::try_from_path(format!("/dev/shm/sem.{name}"))?]
        {
            std::fs::set_permissions(&path, Permissions::from_mode(0o666))?;
            self.shared.lock().expect("no panic").push(path);
        }
        Ok(format!("/{name} /{name}"))
    }

    /// Puts a process's clock forward, or back, by so many seconds from what is right; it notices within a second.
    ///
    /// # Errors
    /// When that cannot be written.
    pub fn set(&self, name: &str, seconds: i64) -> Result<()> {
        Ok(std::fs::write(self.file(name), format!("{seconds:+}\n"))?)
    }

    /// What a process of this name must have in its environment.
    ///
    /// # Errors
    /// As [`Clocks::set`].
    pub fn environment(&self, name: &str) -> Result<Vec<(&'static str, PathBuf)>> {
        if !self.file(name).exists() {
            self.set(name, 0)?;
        }
        Ok(vec![
            ("LD_PRELOAD", LIBRARY.into()),
            ("FAKETIME_TIMESTAMP_FILE", self.file(name)),
            ("FAKETIME_SHARED", self.create_shared()?.into()),
            ("FAKETIME_CACHE_DURATION", "1".into()),
            ("DONT_FAKE_MONOTONIC", "1".into()),
        ])
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;

    use super::*;

    #[test]
    fn no_process_names_a_semaphore_after_its_id() -> Result<()> {
        let Some(clocks) = Clocks::new()? else { return Ok(()) };
        let mut shell = Command::new("sh");
        shell
            .args(["-c", "date >/dev/null; printenv FAKETIME_SHARED"])
            .envs(clocks.environment("shell")?);
        if rustix::process::geteuid().is_root() {
            shell.uid(65_534);
        }
        let output = shell.output()?;
        ensure!(output.stdout.starts_with(b"/sixfold-clock-"), "{output:?}");
        Ok(())
    }
}
