//! A pipe that all processes of a cluster log to, and whose reader can stop, as a hung journal does.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::cluster::open_to_everyone;

/// See the module's description. It is read as long as this process lives.
pub struct LogPipe {
    directory: tempfile::TempDir,
    /// Where the lines go. The reader stops while this is locked.
    copy: Arc<Mutex<File>>,
}

impl LogPipe {
    /// A pipe whose lines are copied to this file.
    ///
    /// # Errors
    /// When either cannot be made.
    pub fn new(copy: &Path) -> Result<LogPipe> {
        let directory = tempfile::Builder::new().prefix("sixfold-log-").tempdir()?;
        open_to_everyone(directory.path())?;
        let pipe = LogPipe { directory, copy: Arc::new(Mutex::new(File::create(copy)?)) };
        mkfifoat(CWD, pipe.path(), Mode::RUSR | Mode::WUSR)?;
        std::fs::set_permissions(pipe.path(), Permissions::from_mode(0o622))?;
        // For writing too, so that it has no end while no process runs.
        let reader = OpenOptions::new().read(true).write(true).open(pipe.path())?;
        let copy = Arc::clone(&pipe.copy);
        std::thread::spawn(move || {
            for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                let mut copy = copy.lock().unwrap_or_else(PoisonError::into_inner);
                if !line.is_empty() {
                    writeln!(copy, "{}", String::from_utf8_lossy(&line)).ok();
                }
            }
        });
        Ok(pipe)
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("pipe")
    }

    /// The environment variable that makes processes log here.
    #[must_use]
    pub fn variable(&self) -> (String, String) {
        ("SIXFOLD_LOG_FILE".to_owned(), self.path().display().to_string())
    }

    /// Fills the pipe, which stays full until the result is dropped.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn fill(&self) -> Result<MutexGuard<'_, File>> {
        let stopped = self.copy.lock().unwrap_or_else(PoisonError::into_inner);
        let mut pipe =
            OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(self.path())?;
        // The reader takes one more buffer before it stops.
        for _ in 0..2 {
            while pipe.write(b"\n").is_ok() {}
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(stopped)
    }
}
