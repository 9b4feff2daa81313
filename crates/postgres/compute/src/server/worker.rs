//! The daemon's side of the channel to its background worker in the server.
//!
//! - D42: the daemon holds no SQL session. Users' locks, settings, roles, databases and connections cannot
//!   affect supervision, and supervision cannot get in their way.
//!
//! Calls block while the server is frozen; [`super::process::ask`] gives them a deadline.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context as _, ensure};
use pgwal::ControlFile;
use seam::Instance;
use seam::worker::{Activity, Command, STANDBY_MINIMUMS, Status, Values};
use types::Lsn;

/// How often the control file is read while a checkpoint runs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A checkpoint that failed leaves no trace, so the request is repeated.
const REPEAT_REQUEST_AFTER: Duration = Duration::from_secs(30);

/// The background worker of one instance's server.
#[derive(Debug, Clone)]
pub struct Worker {
    instance: PathBuf,
}

impl Worker {
    /// The worker of the instance in this directory.
    #[must_use]
    pub fn new(instance: &Path) -> Worker {
        Worker { instance: instance.to_owned() }
    }

    pub(crate) fn instance(&self) -> anyhow::Result<Instance> {
        Instance::new(self.instance.as_os_str().as_encoded_bytes(), None)
            .with_context(|| format!("the path {} is too long", self.instance.display()))
    }

    fn call(&self, command: Command) -> anyhow::Result<Values> {
        seam::worker::call(&self.instance()?, command).map_err(|errno| match errno {
            libc::EROFS => anyhow::anyhow!("PostgreSQL is in recovery"),
            errno => anyhow::Error::new(io::Error::from_raw_os_error(errno))
                .context("cannot reach the sixfold background worker in PostgreSQL"),
        })
    }

    /// Where the server's WAL is.
    ///
    /// # Errors
    /// When the worker does not run: the server is starting, stopping or recovering from a crash.
    pub fn status(&self) -> anyhow::Result<Status> {
        self.call(Command::Status).map(Status::from)
    }

    /// The same of a server that writes.
    ///
    /// # Errors
    /// As [`Worker::status`], and when the server is in recovery.
    pub fn writer_status(&self) -> anyhow::Result<Status> {
        let status = self.status()?;
        ensure!(!status.in_recovery, "PostgreSQL is in recovery");
        Ok(status)
    }

    /// What the server's backends are doing.
    ///
    /// # Errors
    /// As [`Worker::status`].
    pub fn activity(&self) -> anyhow::Result<Activity> {
        self.call(Command::Activity).map(Activity::from)
    }

    /// The settings that a standby needs at least as large as its writer's, with this server's values.
    ///
    /// # Errors
    /// As [`Worker::status`].
    pub fn limits(&self) -> anyhow::Result<Vec<(String, u64)>> {
        let names = STANDBY_MINIMUMS.map(str::to_owned);
        Ok(names.into_iter().zip(self.call(Command::Limits)?).collect())
    }

    /// Writes so many empty logical messages; returns when they, and all WAL before them, are durable.
    ///
    /// # Errors
    /// As [`Worker::writer_status`].
    pub fn emit(&self, count: usize) -> anyhow::Result<()> {
        self.call(Command::Emit(u32::try_from(count)?)).map(drop)
    }

    /// See [`Command::UnblockReplay`]; returns the number of backends signalled.
    ///
    /// # Errors
    /// As [`Worker::status`].
    pub fn unblock_replay(&self, terminate: bool) -> anyhow::Result<u64> {
        self.call(Command::UnblockReplay { terminate }).map(|[signalled, ..]| signalled)
    }

    /// The server's sessions, as [`seam::sample`] encodes them.
    pub(crate) fn sample(&self) -> anyhow::Result<Vec<u8>> {
        let fd = seam::sample::request(&self.instance()?).map_err(io::Error::from_raw_os_error)?;
        let received = seam::sql::receive_length(fd).and_then(|length| {
            let mut bytes = vec![0; length];
            seam::socket::receive(fd, &mut bytes).map(|()| bytes)
        });
        seam::sys::close(fd);
        Ok(received.map_err(io::Error::from_raw_os_error)?)
    }

    /// See [`Command::RunScript`].
    pub(crate) fn run_script(&self, database: u32) -> anyhow::Result<()> {
        let started = self.call(Command::RunScript(database));
        started
            .map(drop)
            .context("no background worker could be started; raise max_worker_processes")
    }

    /// Waits for a checkpoint that covers everything logged so far; returns the control file after it.
    ///
    /// # Errors
    /// As [`Worker::writer_status`], also when that happens meanwhile.
    pub fn checkpoint(&self) -> anyhow::Result<ControlFile> {
        let inserted = Lsn(self.writer_status()?.inserted);
        loop {
            self.call(Command::Checkpoint)?;
            let requested = Instant::now();
            while requested.elapsed() < REPEAT_REQUEST_AFTER {
                std::thread::sleep(POLL_INTERVAL);
                // A file that is being rewritten fails its checksum.
                let control = ControlFile::decode_any(&self.control_file()?).ok();
                if let Some(done) = control.filter(|file| file.checkpoint_copy.redo >= inserted) {
                    return Ok(done);
                }
                self.writer_status()?;
            }
        }
    }

    /// The bytes of `pg_control`.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn control_file(&self) -> anyhow::Result<Vec<u8>> {
        let path = self.instance.join("pgdata/global/pg_control");
        fs::read(&path).with_context(|| format!("cannot read {}", path.display()))
    }
}
