//! What the parts need from a database with its backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use postgres::Client;

use super::store::{Prefix, files_below};
use crate::system::connect;

/// How a backup is configured.
#[derive(Clone, Copy)]
pub struct Setup {
    /// Sixfold's. pgBackRest keeps one full backup.
    pub retention: Duration,
    /// Whether Sixfold's backup runs while the data is loaded. pgBackRest begins at [`Subject::begin_backup`].
    pub is_on_from_start: bool,
    /// Whether pgBackRest stores changed blocks instead of files. Its restores then need more requests.
    pub is_block_incremental: bool,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            retention: Duration::from_secs(7 * 24 * 3600),
            is_on_from_start: true,
            is_block_incremental: false,
        }
    }
}

/// A backup that pgBackRest's user would schedule.
#[derive(Clone, Copy)]
pub enum Scheduled {
    /// It replaces the previous one, and the WAL before it.
    Full,
    Incremental,
}

/// The state of a backup, read without a request to the store.
#[derive(Clone, Copy, Default)]
pub struct Sample {
    /// The age of the latest restorable moment.
    pub lag_seconds: f64,
    /// WAL that waits for the store on the uploader's host.
    pub held_bytes: f64,
    /// Resident memory of whatever uploads; its peak so far, where the kernel knows that.
    pub memory_bytes: f64,
    /// The largest peak among the storage nodes that do not archive.
    pub others_memory_bytes: Option<f64>,
}

/// How long a restore took.
#[derive(Clone, Copy)]
pub struct Timing {
    /// The restore command.
    pub command: Duration,
    /// From then until the server accepts writes.
    pub start: Duration,
}

/// Positions of the WAL, each with the time at which it was read. Both ascend.
pub type Positions = [(Instant, i64)];

/// Gets a restored server's port as soon as it accepts writes.
pub type Visitor<'a> = &'a mut dyn FnMut(u16, Timing) -> Result<()>;

/// A database with its backup.
pub trait Subject: Send + Sync {
    fn port(&self) -> u16;
    fn prefix(&self) -> &Prefix;
    /// Whether a file of the prefix belongs to the archived log.
    fn is_log(&self, file: &Path) -> bool;
    /// Returns when the moments from now on will be restorable.
    fn begin_backup(&mut self) -> Result<()>;
    /// Does nothing where the backup needs no schedule.
    fn back_up(&self, kind: Scheduled) -> Result<()>;
    /// Waits until everything committed is in the store.
    fn catch_up(&self) -> Result<()>;
    fn sample(&self, written: &Positions) -> Result<Sample>;
    /// How often the backup has lost log, if it keeps count. This may make requests.
    fn gaps(&self) -> Result<Option<u64>>;
    /// Restores a moment, serves it to `visit`, and deletes it. Returns what the command said, and when.
    fn restore(&self, time: &str, visit: Visitor<'_>) -> Result<Vec<String>>;
    /// The last warnings in its logs, which are deleted with it.
    fn print_warnings(&self);

    fn connect(&self) -> Result<Client> {
        connect(self.port())
    }

    /// Bytes in the store: the log's, and the others.
    fn stored_bytes(&self) -> (f64, f64) {
        let files = files_below(&self.prefix().path);
        let sum = |is_log: bool| {
            let files = files.iter().filter(|(file, _)| self.is_log(file) == is_log);
            files.map(|(_, bytes)| *bytes).sum::<u64>() as f64
        };
        (sum(true), sum(false))
    }

    fn oldest_log_file(&self) -> Option<PathBuf> {
        let files = files_below(&self.prefix().path).into_iter();
        files.map(|(file, _)| file).filter(|file| self.is_log(file)).min()
    }
}

/// The end of the WAL.
pub fn wal_position(client: &mut Client) -> Result<i64> {
    Ok(client.query_one("select (pg_current_wal_insert_lsn() - '0/0')::bigint", &[])?.get(0))
}

/// A field of a process' `/proc` status, such as `VmHWM`. A process that has ended has none.
pub fn memory_bytes(pid: u32, field: &str) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<f64>().ok()? * 1024.0)
}

/// Prints the last warnings and errors of each log file in a directory.
pub fn print_warnings_in(dir: &Path) {
    const LINES_MAX: usize = 8;
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for file in files.filter(|file| file.extension().is_some_and(|extension| extension == "log")) {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let marks = ["WARN", "ERROR", "FATAL", "PANIC", "panicked"];
        let lines: Vec<&str> =
            text.lines().filter(|line| marks.iter().any(|mark| line.contains(mark))).collect();
        for line in &lines[lines.len().saturating_sub(LINES_MAX)..] {
            eprintln!("{}: {line}", file.display());
        }
    }
}
