//! Copies the files that are not tablespaces from the volume. Of the binary logs, only those that the server reads delay its
//! start; the others follow while it runs (rule M9).

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use innodb::keys::{CHUNK_BYTES, Key};
use mysql_seam::checksums::FileChecksums;
use mysql_seam::{Board, binlog_number};
use types::PageKey;

use crate::catalog::lock;
use crate::dialect;
use crate::storage::Storage;

const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Each gap that is left out costs one more request.
const GAPS_LEFT_OUT_MAX: usize = 16;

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

/// The ranges of file numbers to scan: all `wanted`, none `skipped`, and not the widest gaps.
///
/// A gap is of deleted files, mostly purged binary logs. Storage keeps their chunks while a replica's pin is older, and
/// a scan would look up each one to find that it is gone.
fn runs(wanted: &BTreeSet<u64>, skipped: &BTreeSet<u64>) -> Vec<Range<u64>> {
    let between = wanted.iter().zip(wanted.iter().skip(1)).map(|(last, next)| last + 1..*next);
    let (mut cuts, mut gaps): (Vec<_>, Vec<_>) = between
        .filter(|gap| !gap.is_empty())
        .partition(|gap| skipped.range(gap.clone()).next().is_some());
    // Of equal ones, the newest are the likeliest to be kept still.
    gaps.sort_unstable_by_key(|gap| Reverse((gap.end - gap.start, gap.start)));
    cuts.extend(gaps.into_iter().take(GAPS_LEFT_OUT_MAX));
    cuts.sort_unstable_by_key(|cut| cut.start);
    let starts = wanted.first().copied().into_iter().chain(cuts.iter().map(|cut| cut.end));
    let ends = cuts.iter().map(|cut| cut.start).chain(wanted.last().map(|last| last + 1));
    starts.zip(ends).map(|(start, end)| start..end).collect()
}

/// Each file's path, and its checksums unless it is an old binary log.
type Copied = Vec<(Vec<u8>, Option<FileChecksums>)>;

/// Creates every file, and fills all but the old binary logs.
pub fn copy(data: &Path, storage: &Storage) -> anyhow::Result<(Copied, OldBinlogs)> {
    let catalog = lock(&storage.catalog);
    let (left_out, files): (Vec<_>, Vec<_>) =
        catalog.files.clone().into_iter().partition(|(path, _)| (catalog.left_out)(path));
    let dialect = dialect::of(catalog.flavor);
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
    if dialect.reads_oldest_binlog && !binlogs.is_empty() {
        binlogs.remove(0);
    }

    let old = binlogs.iter().map(|(_, file, _)| *file);
    let skipped: BTreeSet<u64> = old.chain(left_out.iter().map(|(_, file)| *file)).collect();
    let wanted: BTreeSet<u64> =
        paths.keys().copied().filter(|file| !skipped.contains(file)).collect();
    let mut checksums: HashMap<u64, FileChecksums> =
        wanted.iter().map(|file| (*file, FileChecksums::default())).collect();
    let first_key = |file: u64| Key::Chunk(file, 0).encode();
    let mut open: Option<(u64, File)> = None;
    for run in runs(&wanted, &skipped) {
        storage.scan(first_key(run.start)..first_key(run.end), &mut |key, content| {
            let Some(Key::Chunk(number, _)) = Key::decode(&key) else { bail!("unknown key {key}") };
            let path = paths.get(&number).with_context(|| format!("file {number} has no name"))?;
            let file = match open.take() {
                Some((before, file)) if before == number => file,
                _ => File::options().write(true).open(path)?,
            };
            write_chunk(&file, &key, &content, path, checksums.entry(number).or_default())?;
            open = Some((number, file));
            Ok(())
        })?;
    }
    let files = files.into_iter().filter(|(path, _)| !path.ends_with(b"/"));
    let copied = files.map(|(path, file)| (path, checksums.remove(&file))).collect();
    Ok((copied, OldBinlogs { empty: binlogs, filled: Arc::default() }))
}

fn write_chunk(
    file: &File,
    key: &PageKey,
    content: &[u8],
    path: &Path,
    checksums: &mut FileChecksums,
) -> anyhow::Result<()> {
    let Some(Key::Chunk(_, chunk)) = Key::decode(key) else { bail!("unknown key {key}") };
    let at = u64::from(chunk) * CHUNK_BYTES as u64;
    ensure!(at >= checksums.length(), "the chunks of {} overlap", path.display());
    checksums.append(at, content);
    file.write_all_at(content, at).with_context(|| format!("cannot write {}", path.display()))
}

/// The checksums of the old binary logs that are copied, by number, until the server asks for them.
pub type FilledBinlogs = Arc<Mutex<HashMap<u64, FileChecksums>>>;

/// The binary logs before the newest.
pub struct OldBinlogs {
    /// Those that are still empty, oldest first: each one's number, its file in the volume, and its path.
    empty: Vec<(u64, u64, PathBuf)>,
    pub filled: FilledBinlogs,
}

impl OldBinlogs {
    /// Keeps the server from opening them.
    pub fn hold(&self, board: &Board) {
        board.binlogs_missing_below.store(self.missing_below(), SeqCst);
    }

    fn missing_below(&self) -> u64 {
        self.empty.last().map_or(0, |(last, ..)| last + 1)
    }

    pub fn fill_now(self, storage: &Storage) -> anyhow::Result<()> {
        self.empty
            .iter()
            .try_for_each(|(_, file, path)| fill(storage, *file, path, &|| false).map(drop))
    }

    /// Fills and releases them, newest first. Waits for storage until `stop` says otherwise, or all are released.
    pub fn fill(mut self, storage: &Storage, board: &Board, stop: &dyn Fn() -> bool) {
        while let Some((number, file, path)) =
            self.empty.last().filter(|_| !stop() && board.binlogs_missing_below.load(SeqCst) > 0)
        {
            match fill(storage, *file, path, stop) {
                Ok(checksums) => drop(lock(&self.filled).insert(*number, checksums)),
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "cannot copy a binary log yet");
                    std::thread::sleep(RETRY_AFTER);
                    continue;
                }
            }
            self.empty.pop();
            board.binlogs_missing_below.fetch_min(self.missing_below(), SeqCst);
        }
    }
}

fn fill(
    storage: &Storage,
    file: u64,
    path: &Path,
    stop: &dyn Fn() -> bool,
) -> anyhow::Result<FileChecksums> {
    let mut checksums = FileChecksums::default();
    let opened = match File::options().write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(checksums), // purged
        opened => opened?,
    };
    // By now the path may be in the data directory of the next server.
    if stop() {
        return Ok(checksums);
    }
    storage.scan(Key::Chunk(file, 0).onwards(), &mut |key, content| {
        write_chunk(&opened, &key, &content, path, &mut checksums)
    })?;
    Ok(checksums)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_scans_no_purged_binary_logs() {
        let wanted = BTreeSet::from([0, 1, 2, 4, 900, 903]);
        assert_eq!(runs(&wanted, &BTreeSet::from([901, 902])), [0..3, 4..5, 900..901, 903..904]);
        assert_eq!(runs(&BTreeSet::new(), &BTreeSet::from([1])), []);
    }

    #[test]
    fn many_small_gaps_cost_few_requests() {
        let wanted: BTreeSet<u64> = (0..10_000).map(|table| 2 * table).chain([30_000]).collect();
        let runs = runs(&wanted, &BTreeSet::from([7]));
        assert_eq!(runs.len(), GAPS_LEFT_OUT_MAX + 2);
        let is_scanned = |file: &u64| runs.iter().any(|run| run.contains(file));
        assert!(wanted.iter().all(is_scanned) && !is_scanned(&7) && !is_scanned(&25_000));
    }
}
