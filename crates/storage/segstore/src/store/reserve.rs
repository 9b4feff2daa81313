//! Keeps a nearly full disk able to free its own log (S21).
//!
//! Freeing log takes space first: page files for its records, manifests, and a log header that says
//! which files may go. So batches are refused while that space is still there. In case another program
//! takes it, a small file is kept that can be deleted.
//!
//! `Options::reserve_bytes` of zero turns all of this off.

use std::path::Path;
use std::sync::atomic::Ordering;

use env::{Disk, ErrorKind, Mode, recipes};

use super::state::Store;
use crate::error::StoreError;
use crate::log::{Entry, Kind, Log, LogError};
use crate::options::Options;
use crate::sync::lock;

/// The file that is deleted in an emergency. Its content means nothing.
const FILE: &str = "reserve";
/// Its size: a sixteenth of a log file, and at least this.
const FILE_BYTES_MIN: u64 = 8 << 10;
/// Log files that are kept for peers while space is low.
const RETAINED_FILES: u64 = 2;

fn file_bytes(options: &Options) -> u64 {
    (options.log_file_bytes / 16).max(FILE_BYTES_MIN)
}

/// Deletes the reserve file if opening the store might not fit otherwise.
pub(crate) fn release_for_opening(
    disk: &dyn Disk,
    dir: &Path,
    options: &Options,
) -> Result<(), StoreError> {
    if options.reserve_bytes > 0 && disk.free_bytes(dir)? < file_bytes(options) {
        recipes::remove_all(disk, dir, &[FILE.to_owned()])?;
    }
    Ok(())
}

impl Store {
    /// Free bytes on the store's disk, if the disk tells.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(self.dir()).ok()
    }

    /// Bytes that anybody has used of the store's disk, if the disk tells.
    #[doc(hidden)]
    #[must_use]
    pub fn used_bytes(&self) -> Option<u64> {
        self.disk.used_bytes(self.dir())
    }

    /// Whether the store gives up what it can to get free space.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.reserve.low.load(Ordering::Relaxed)
    }

    /// Notes that a write did not fit; true when that is news.
    pub(crate) fn note_low_on_space(&self) -> bool {
        self.options.reserve_bytes > 0 && !self.reserve.low.swap(true, Ordering::Relaxed)
    }

    /// Bytes of log that are kept for peers while space is low.
    pub(crate) fn log_retained_when_low(&self) -> u64 {
        self.options.log_retain_bytes.min(RETAINED_FILES * self.options.log_file_bytes)
    }

    /// Bytes that page files may take for what is unflushed, and for one more log file.
    fn flush_reserve(&self) -> u64 {
        let unflushed = self.ledger().unflushed;
        (unflushed + unflushed / 8).saturating_add(self.options.log_file_bytes)
    }

    /// Bytes that a merge must leave free. Merges free overwritten and deleted pages, so they go on as
    /// long as they fit; a flush that needs their space takes it.
    pub(crate) fn merge_reserve(&self) -> u64 {
        match self.is_low_on_space() {
            true => 0,
            false => self.flush_reserve().min(self.options.reserve_bytes),
        }
    }

    /// Refuses batches that would leave too little space to flush the log. Looks at the disk once for
    /// each log file. Epoch changes pass, so that a volume can be recovered on a full node.
    pub(crate) fn admit(&self, log: &Log, entries: &[Entry]) -> Result<(), StoreError> {
        let (life, fits) = (log.position().life, log.fits(entries));
        let checked = self.reserve.checked_life.load(Ordering::Relaxed) == life;
        if (fits && checked && !self.is_low_on_space())
            || self.options.reserve_bytes == 0
            || entries.iter().all(|entry| entry.kind != Kind::Batch)
        {
            return Ok(());
        }
        let file = self.options.log_file_bytes;
        let needed = self.flush_reserve().saturating_add(if fits { 0 } else { file });
        // A disk that cannot tell is not taken for full: the write will show.
        let free = self.disk.free_bytes(self.dir()).unwrap_or(u64::MAX);
        let available = free.saturating_add(log.spare_bytes());
        self.reserve.low.store(available < needed, Ordering::Relaxed);
        if available < needed {
            return Err(StoreError::Full(format!(
                "the file system of {} is nearly full: {available} bytes are available, and {needed} \
                 are needed to accept more log and flush it",
                self.dir().display()
            )));
        }
        self.reserve.checked_life.store(life, Ordering::Relaxed);
        Ok(())
    }

    /// One unit of background work for the reserve: while space is low, lets retired log files go at
    /// once; otherwise restores the reserve file.
    pub(crate) fn maintain_reserve(&self) -> Result<bool, StoreError> {
        if !self.is_low_on_space() {
            return self.create_reserve_file();
        }
        let mut log = lock(&self.log);
        if log.retired_bytes() < self.options.log_file_bytes {
            return Ok(false);
        }
        let rolled = log.roll_short();
        drop(log);
        match rolled {
            Ok(()) => Ok(true),
            Err(LogError::NoRoom(_)) => self.release_reserve(),
            Err(error) => Err(self.log_failed(error)),
        }
    }

    fn create_reserve_file(&self) -> Result<bool, StoreError> {
        if self.options.reserve_bytes == 0 || self.reserve.has_file.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let (disk, bytes) = (&*self.disk, file_bytes(&self.options));
        let path = self.dir().join(FILE);
        if disk.open(&path, Mode::Read).and_then(|file| file.len()).ok() != Some(bytes) {
            if !disk.free_bytes(self.dir()).is_ok_and(|free| free >= 2 * bytes) {
                return Ok(false);
            }
            self.remove_file(self.dir(), FILE)?;
            match recipes::create_zeroed(disk, &path, bytes, recipes::AT_ONCE) {
                Ok(_) => {}
                Err(error) if error.kind == ErrorKind::Full => {
                    return self.remove_file(self.dir(), FILE).map(|()| false);
                }
                Err(error) => return Err(self.fatal(&error)),
            }
        }
        self.reserve.has_file.store(true, Ordering::Relaxed);
        Ok(true)
    }

    /// Deletes the reserve file, or else a spare log file; false when neither is left.
    pub(crate) fn release_reserve(&self) -> Result<bool, StoreError> {
        if !self.is_low_on_space() {
            return Ok(false);
        }
        self.reserve.has_file.store(false, Ordering::Relaxed);
        if self.disk.open(&self.dir().join(FILE), Mode::Read).is_ok() {
            return self.remove_file(self.dir(), FILE).map(|()| true);
        }
        let Some(spare) = lock(&self.log).take_spare() else { return Ok(false) };
        self.remove_file(&self.log_dir(), &spare).map(|()| true)
    }

    fn remove_file(&self, dir: &Path, name: &str) -> Result<(), StoreError> {
        recipes::remove_all(&*self.disk, dir, &[name.to_owned()]).map_err(|e| self.fatal(&e))
    }
}
