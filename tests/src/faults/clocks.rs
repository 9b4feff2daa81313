//! Wall clocks that are wrong, and jump: each process has its own. Monotonic clocks go on as they are.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};

use crate::cluster::open_to_everyone;

/// Debian's libfaketime, for programs with threads.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// See the module's description.
#[derive(Debug)]
pub struct Clocks(tempfile::TempDir);

impl Clocks {
    /// All of them right; none where the library is not installed, and says so.
    ///
    /// # Errors
    /// When there is no room for them.
    pub fn new() -> Result<Option<Clocks>> {
        if !Path::new(LIBRARY).exists() {
            eprintln!(
                "skipped: no {LIBRARY}; `make install-test` installs it (Debian's libfaketime)"
            );
            return Ok(None);
        }
        let dir = tempfile::Builder::new().prefix("sixfold-clocks-").tempdir()?;
        open_to_everyone(dir.path())?;
        let clocks = Clocks(dir);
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
        self.0.path().join(name)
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
            ("FAKETIME_CACHE_DURATION", "1".into()),
            ("DONT_FAKE_MONOTONIC", "1".into()),
        ])
    }
}
