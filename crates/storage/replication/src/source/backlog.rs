//! The log that one secondary has not confirmed, as encoded messages: the newest in memory, the rest in files (rule X5).
//!
//! It is only a cache of the volume's log, so nothing is synced and no file outlives the process. The files are
//! compressed, and encrypted with a key that exists only in memory.

use std::collections::VecDeque;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use encryption::Key;
use types::Lsn;

/// The node's own data comes first: a backlog leaves at least this much of its disk free, and a tenth of it.
const FREE_BYTES_MIN: u64 = 512 << 20;
const FREE_BYTES_ENOUGH: u64 = 4 << 30;

/// A backlog's sizes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// When it has this much in memory, the older half goes to a file.
    pub memory_bytes: usize,
    /// All its files together.
    pub disk_bytes: u64,
}

/// An encoded message, and the end of its last record.
pub type Entry = (Lsn, Bytes);

#[derive(Debug)]
struct File {
    end: Lsn,
    bytes: u64,
}

/// See the module's description.
#[derive(Debug)]
pub struct Backlog {
    dir: PathBuf,
    key: Key,
    limits: Limits,
    /// It has the records after the first position, up to the second.
    start: Lsn,
    end: Lsn,
    files: VecDeque<File>,
    disk_bytes: u64,
    memory: VecDeque<Entry>,
    memory_bytes: usize,
}

impl Backlog {
    /// An empty backlog of the log after `start`. It creates `dir` when it needs it, and removes it when dropped.
    #[must_use]
    pub fn new(dir: PathBuf, start: Lsn, limits: Limits) -> Backlog {
        let (files, memory, key) = (VecDeque::new(), VecDeque::new(), Key::generate());
        Backlog {
            dir,
            key,
            limits,
            start,
            end: start,
            files,
            disk_bytes: 0,
            memory,
            memory_bytes: 0,
        }
    }

    /// Whether it can serve a follower at this position.
    #[must_use]
    pub fn covers(&self, position: Lsn) -> bool {
        (self.start..=self.end).contains(&position)
    }

    /// The end of its last record.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.end
    }

    /// Bytes in memory and on disk.
    #[must_use]
    pub fn bytes(&self) -> (usize, u64) {
        (self.memory_bytes, self.disk_bytes)
    }

    fn path(&self, end: Lsn) -> PathBuf {
        self.dir.join(format!("{:016x}", end.0))
    }

    /// Appends the next message.
    ///
    /// # Errors
    /// When it would exceed its limit or fill the disk, or a file cannot be written.
    pub fn push(&mut self, (end, message): Entry) -> anyhow::Result<()> {
        (self.end, self.memory_bytes) = (end, self.memory_bytes + message.len());
        self.memory.push_back((end, message));
        if self.memory_bytes > self.limits.memory_bytes { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> anyhow::Result<()> {
        let (mut content, mut count, mut bytes, mut end) = (Vec::new(), 0, 0, self.start);
        for (last, message) in &self.memory {
            content.put_u64_le(last.0);
            content.put_u64_le(message.len() as u64);
            content.put_slice(message);
            (count, bytes, end) = (count + 1, bytes + message.len(), *last);
            if bytes >= self.memory_bytes / 2 {
                break;
            }
        }
        let mut sealed = zstd::bulk::compress(&content, 1)?;
        self.key.seal(&end.0.to_le_bytes(), &mut sealed);
        let (size, limit) = (sealed.len() as u64, self.limits.disk_bytes);
        ensure!(
            self.disk_bytes + size <= limit,
            "it exceeds --replication-hold ({} MB)",
            limit >> 20
        );
        let path = self.path(end);
        // volatile: the next start deletes it
        fs::create_dir_all(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))?;
        let disk = rustix::fs::statvfs(&self.dir)?;
        let reserve = (disk.f_blocks * disk.f_frsize / 10).clamp(FREE_BYTES_MIN, FREE_BYTES_ENOUGH);
        ensure!(disk.f_bavail * disk.f_frsize > reserve + size, "the node's disk is nearly full");
        fs::write(&path, &sealed).with_context(|| format!("cannot write {}", path.display()))?;
        self.memory.drain(..count);
        (self.memory_bytes, self.disk_bytes) = (self.memory_bytes - bytes, self.disk_bytes + size);
        self.files.push_back(File { end, bytes: size });
        Ok(())
    }

    /// Drops what a follower has made durable.
    pub fn confirm(&mut self, position: Lsn) {
        while let Some(file) = self.files.pop_front_if(|file| file.end <= position) {
            fs::remove_file(self.path(file.end)).ok(); // at the latest with the directory
            (self.start, self.disk_bytes) = (file.end, self.disk_bytes - file.bytes);
        }
        while let Some((end, message)) = self.memory.pop_front_if(|(end, _)| *end <= position) {
            (self.start, self.memory_bytes) = (end, self.memory_bytes - message.len());
        }
    }

    /// Some of the next messages that have records after `position`; the first may have earlier ones too.
    ///
    /// # Errors
    /// When it does not cover the position, or a file cannot be read.
    pub fn after(&self, position: Lsn) -> anyhow::Result<Vec<Entry>> {
        ensure!(self.covers(position), "the log after {position} is not held");
        let Some(file) = self.files.get(self.files.partition_point(|file| file.end <= position))
        else {
            let sent = self.memory.partition_point(|(end, _)| *end <= position);
            return Ok(self.memory.range(sent..).cloned().collect());
        };
        let path = self.path(file.end);
        let what = || format!("cannot read {}", path.display());
        let mut sealed = fs::read(&path).with_context(what)?;
        self.key.open(&file.end.0.to_le_bytes(), &mut sealed).with_context(what)?;
        // It is authentic, so it is what `spill` wrote.
        let mut content = Bytes::from(zstd::decode_all(&sealed[..]).with_context(what)?);
        let mut entries = Vec::new();
        while content.has_remaining() {
            let (end, length) = (Lsn(content.get_u64_le()), content.get_u64_le());
            entries.push((end, content.split_to(length as usize)));
        }
        entries.retain(|(end, _)| *end > position);
        Ok(entries)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.dir).ok(); // it may never have been needed
    }
}
