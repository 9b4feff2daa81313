//! Copies the files that are not tablespaces from the volume. Of the binary logs, only the newest delays the server's
//! start; the others follow while it runs (rule M9).

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Context as _, bail};
use innodb::keys::{self, CHUNK_BYTES, Key};
use mysql_seam::{Board, binlog_number};
use types::PageKey;

use crate::catalog::lock;
use crate::storage::Storage;

const RETRY_AFTER: Duration = Duration::from_millis(500);

pub fn path_in(data: &Path, path: &[u8]) -> PathBuf {
    data.join(OsStr::from_bytes(path))
}

pub fn create(data: &Path, path: &[u8]) -> anyhow::Result<File> {
    let path = path_in(data, path);
    // volatile: the data directory is a cache, which the next start lays out again
    let created =
        fs::create_dir_all(path.parent().unwrap_or(data)).and_then(|()| File::create(&path));
    created.with_context(|| format!("cannot create {}", path.display()))
}

/// Creates every file, and fills all but the old binary logs.
pub fn copy(data: &Path, storage: &Storage) -> anyhow::Result<OldBinlogs> {
    let catalog = lock(&storage.catalog);
    let (left_out, files): (Vec<_>, Vec<_>) =
        catalog.files.clone().into_iter().partition(|(path, _)| (catalog.left_out)(path));
    drop(catalog);
    let (mut paths, mut binlogs) = (HashMap::new(), Vec::new());
    for (path, file) in &files {
        match path.ends_with(b"/") {
            // volatile: the data directory is a cache, which the next start lays out again
            true => fs::create_dir_all(path_in(data, path))?,
            false => drop(create(data, path)?),
        }
        paths.insert(*file, path_in(data, path));
        binlogs.extend(binlog_number(path).map(|number| (number, *file, path_in(data, path))));
    }
    binlogs.sort_unstable();
    binlogs.pop();

    let mut skipped: Vec<u64> = binlogs.iter().map(|(_, file, _)| *file).collect();
    skipped.extend(left_out.iter().map(|(_, file)| file));
    skipped.sort_unstable();
    let first_key = |file: u64| Key::Chunk(file, 0).encode();
    let starts = [0].into_iter().chain(skipped.iter().map(|file| file + 1)).map(first_key);
    let ends = skipped.iter().copied().map(first_key).chain([keys::chunks().end]);
    let mut open: Option<(u64, File)> = None;
    for range in starts.zip(ends).map(|(start, end)| start..end).filter(|range| !range.is_empty()) {
        storage.scan(range, &mut |key, content| {
            let Some(Key::Chunk(number, _)) = Key::decode(&key) else { bail!("unknown key {key}") };
            let path = paths.get(&number).with_context(|| format!("file {number} has no name"))?;
            let file = match open.take() {
                Some((before, file)) if before == number => file,
                _ => File::options().write(true).open(path)?,
            };
            write_chunk(&file, &key, &content, path)?;
            open = Some((number, file));
            Ok(())
        })?;
    }
    Ok(OldBinlogs(binlogs))
}

fn write_chunk(file: &File, key: &PageKey, content: &[u8], path: &Path) -> anyhow::Result<()> {
    let Some(Key::Chunk(_, chunk)) = Key::decode(key) else { bail!("unknown key {key}") };
    file.write_all_at(content, u64::from(chunk) * CHUNK_BYTES as u64)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Binary logs that are still empty, oldest first: each one's number, its file in the volume, and its path.
pub struct OldBinlogs(Vec<(u64, u64, PathBuf)>);

impl OldBinlogs {
    /// Keeps the server from opening them.
    pub fn hold(&self, board: &Board) {
        board.binlogs_missing_below.store(self.missing_below(), SeqCst);
    }

    fn missing_below(&self) -> u64 {
        self.0.last().map_or(0, |(last, ..)| last + 1)
    }

    pub fn fill_now(self, storage: &Storage) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|(_, file, path)| fill(storage, *file, path, &|| false))
    }

    /// Fills and releases them, newest first. Waits for storage until `stop` says otherwise, or all are released.
    pub fn fill(mut self, storage: &Storage, board: &Board, stop: &dyn Fn() -> bool) {
        while let Some((_, file, path)) =
            self.0.last().filter(|_| !stop() && board.binlogs_missing_below.load(SeqCst) > 0)
        {
            if let Err(error) = fill(storage, *file, path, stop) {
                tracing::warn!(error = format!("{error:#}"), "cannot copy a binary log yet");
                std::thread::sleep(RETRY_AFTER);
                continue;
            }
            self.0.pop();
            board.binlogs_missing_below.fetch_min(self.missing_below(), SeqCst);
        }
    }
}

fn fill(storage: &Storage, file: u64, path: &Path, stop: &dyn Fn() -> bool) -> anyhow::Result<()> {
    let opened = match File::options().write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()), // purged
        opened => opened?,
    };
    // By now the path may be in the data directory of the next server.
    if stop() {
        return Ok(());
    }
    storage.scan(Key::Chunk(file, 0).onwards(), &mut |key, content| {
        write_chunk(&opened, &key, &content, path)
    })
}
