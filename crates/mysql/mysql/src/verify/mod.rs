//! `sixfold verify-volume`: the writer's daemon compares its cached pages and its files with storage, and
//! its tables with the `replicas`. It answers on a socket in its directory. A replica compares `chunks` by itself.

pub(crate) mod chunks;
mod exchange;
pub(crate) mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow};
use innodb::keys::{self, CHUNK_BYTES, Key};
use innodb::log::PageId;
use innodb::page;
use mysql_seam::checksums::PageChecksum;
use mysql_seam::files::is_reserved;
use registry::InstanceRole;
use serde::{Deserialize, Serialize};

use crate::catalog::lock;
use crate::host::{Host, served_volume};
use crate::layout::{self, DATA, path_in};
use crate::server::{Inspector, connect, in_run, listen_in_run, read_page};
use crate::storage::{Stop, Storage};

const SOCKET: &str = "verify.sock";
/// The server's error when it keeps no binary log.
const NO_BINLOG: u16 = 1381;
const BATCH_PAGES: usize = 64;
/// Whatever differs is compared again so often, after this pause.
const ROUNDS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(300);

/// What a comparison found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// Tablespaces in the volume.
    pub tablespaces: u64,
    /// Cached pages that equal those in storage, byte for byte.
    pub pages_compared: u64,
    /// Cached pages that were changed or freed since the server wrote them, that it compressed, or that the local disk
    /// has damaged.
    pub pages_not_compared: u64,
    /// Other files and directories that are equal.
    pub files_compared: u64,
    /// Replicas in this region that are ready.
    #[serde(default)]
    pub replicas: u64,
    /// Their tables that have the writer's checksum.
    #[serde(default)]
    pub replica_tables_compared: u64,
    /// What is different.
    pub differences: Vec<String>,
    /// Files that kept changing.
    pub unsettled: Vec<String>,
}

/// Asks the writer whose data directory is `data_dir`. It must be on this host.
///
/// # Errors
/// When the writer cannot be reached or cannot finish.
pub fn request(data_dir: &Path) -> anyhow::Result<Report> {
    let dir = data_dir.parent().unwrap_or(data_dir);
    let socket = in_run(dir, SOCKET, UnixStream::connect).with_context(|| {
        format!(
            "cannot reach the writer in {}; run this on its host, as its user or root",
            dir.display()
        )
    })?;
    let answer: Result<Report, String> =
        serde_json::from_reader(socket).context("the writer has stopped")?;
    answer.map_err(|why| anyhow!(why))
}

pub(crate) fn listen(dir: &Path) -> std::io::Result<UnixListener> {
    let listener = listen_in_run(dir, SOCKET)?;
    listener.set_nonblocking(true).map(|()| listener)
}

/// Answers a waiting request, if there is one.
pub(crate) fn answer(
    listener: &UnixListener,
    host: &Host<'_>,
    storage: &Storage,
    inspector: &Inspector,
    stop: Stop<'_>,
) {
    let Ok((socket, _)) = listener.accept() else { return };
    let report = compare(host, storage, inspector, stop).map_err(|error| format!("{error:#}"));
    socket.set_write_timeout(Some(Duration::from_secs(5))).ok();
    serde_json::to_writer(socket, &report).ok(); // the requester may have gone
}

fn compare(
    host: &Host<'_>,
    storage: &Storage,
    inspector: &Inspector,
    stop: Stop<'_>,
) -> anyhow::Result<Report> {
    let dir = &host.config.dir;
    let dialect = host.programs.dialect();
    match connect(dir)?.query(dialect.sql.before_verifying) {
        Err(error) if error.code() != Some(NO_BINLOG) => return Err(error.into()),
        _ => {}
    }
    let (data, mut report) = (dir.join(DATA), Report::default());
    let spaces: Vec<_> =
        lock(&storage.catalog).spaces.iter().map(|(id, of)| (*id, of.path.clone())).collect();
    let mut cached_pages = inspector.cached_pages()?;
    for (space, path) in spaces {
        report.tablespaces += 1;
        // A missing file is reported with the names.
        let Ok(file) = File::open(path_in(&data, &path)) else { continue };
        let mut suspects = cached_pages.remove(&space).unwrap_or_default();
        for round in 0..ROUNDS {
            std::thread::sleep(if round > 0 && !suspects.is_empty() {
                PAUSE
            } else {
                Duration::ZERO
            });
            let mut unequal = Vec::new();
            for batch in suspects.chunks(BATCH_PAGES) {
                unequal.extend(compare_pages(&file, space, batch, storage, stop, &mut report)?);
            }
            suspects = unequal;
        }
        if lock(&storage.catalog).spaces.get(&space).is_some_and(|now| now.path == path) {
            let name = path.escape_ascii();
            report
                .differences
                .extend(suspects.iter().map(|(page, _)| format!("{name} page {page}")));
        }
    }
    compare_files(&data, storage, inspector, &mut report)?;
    let instances = host.control.instances(served_volume(dir).context("the volume is unknown")?)?;
    let listed = daemon::topology::list(&instances, 0).into_iter().map(|listed| listed.heartbeat);
    for replica in listed.filter(|instance| instance.role == InstanceRole::Replica && !stop()) {
        let findings = replicas::compare(dir, storage, (&replica.name, &replica.relay));
        report.replicas += 1;
        report.replica_tables_compared += findings.equal;
        report.differences.extend(findings.differences);
        report.unsettled.extend(findings.unsettled);
    }
    Ok(report)
}

/// Returns the pages that are not equal. Storage is read second, so it can only be newer.
fn compare_pages(
    file: &File,
    space: u32,
    cached: &[(u32, PageChecksum)],
    storage: &Storage,
    stop: Stop<'_>,
    report: &mut Report,
) -> anyhow::Result<Vec<(u32, PageChecksum)>> {
    let read = |&(number, checksum): &(u32, PageChecksum)| {
        Some(((number, checksum), read_page(file, number, checksum)?))
    };
    let intact: Vec<_> = cached.iter().filter_map(read).collect();
    report.pages_not_compared += (cached.len() - intact.len()) as u64;
    let ids: Vec<_> = intact.iter().map(|((page, _), _)| PageId { space, page: *page }).collect();
    let (mut unequal, flavor) = (Vec::new(), lock(&storage.catalog).flavor);
    let fetch =
        |id| storage.pages(&[id], stop).ok().and_then(|mut pages| pages.pop()?).unwrap_or_default();
    for ((entry, local), stored) in intact.iter().zip(storage.pages(&ids, stop)?) {
        let local = local.as_slice();
        let is_older = |stored: &[u8]| stored.is_empty() || page::lsn(stored) > page::lsn(local);
        match stored {
            Some(stored) if flavor.difference(local, &stored).is_none() => {
                report.pages_compared += 1
            }
            Some(stored)
                if page::is_compressed(local) || flavor.is_sealed(local) && is_older(&stored) =>
            {
                report.pages_not_compared += 1;
            }
            _ if flavor.is_leftover(PageId { space, page: entry.0 }, fetch) => {
                report.pages_not_compared += 1
            }
            _ => unequal.push(*entry),
        }
    }
    Ok(unequal)
}

/// A file's length and time of change; `None` if it does not exist.
type Stamp = Option<(u64, Option<SystemTime>)>;

fn compare_files(
    data: &Path,
    storage: &Storage,
    inspector: &Inspector,
    report: &mut Report,
) -> anyhow::Result<()> {
    let stamp = |path: &[u8]| -> Stamp {
        fs::metadata(path_in(data, path)).ok().map(|found| (found.len(), found.modified().ok()))
    };
    let names = || {
        let catalog = lock(&storage.catalog);
        let spaces: BTreeSet<_> = catalog.spaces.values().map(|space| space.path.clone()).collect();
        (catalog.files.clone(), spaces)
    };
    let (files, spaces) = names();
    let flavor = lock(&storage.catalog).flavor;
    let local = layout::list(data, flavor)?
        .into_iter()
        .filter(|path| path.ends_with(b"/") || is_reserved(path));
    // `mariadb-upgrade` replaces its note from outside the server.
    let stored = files.into_keys().filter(|path| !path.ends_with(b"_upgrade_info"));
    let all = local.chain(stored).chain(spaces);
    let mut suspects: BTreeMap<Vec<u8>, Stamp> =
        all.map(|path| (path.clone(), stamp(&path))).collect();
    for round in 0..ROUNDS {
        if suspects.is_empty() {
            break;
        }
        // The local disk's damage is no fault of the volume. If storage lacks what the server wrote, it stays.
        for (path, first) in suspects.iter_mut().filter(|_| round > 0) {
            let was_settled = stamp(path) == *first;
            inspector.scrub(path)?;
            if was_settled {
                *first = stamp(path);
            }
        }
        let before: Vec<Stamp> = suspects.keys().map(|path| stamp(path)).collect();
        std::thread::sleep(PAUSE);
        let ((files, spaces), stored) = (names(), checksums(storage)?);
        let mut before = before.into_iter();
        suspects.retain(|path, _| {
            let is_equal = match (before.next().flatten(), files.get(path)) {
                (found, _) if layout::is_space(flavor, path) => {
                    found.is_some() == spaces.contains(path)
                }
                (found, file) if path.ends_with(b"/") => found.is_some() == file.is_some(),
                (Some((length, _)), Some(file)) => begins_with(
                    &path_in(data, path),
                    length,
                    stored.get(file).map_or(&[][..], Vec::as_slice),
                )
                .unwrap_or(false),
                (found, file) => found.is_none() && file.is_none(),
            };
            report.files_compared += u64::from(is_equal && !layout::is_space(flavor, path));
            !is_equal
        });
    }
    for (path, first) in suspects {
        let list =
            if stamp(&path) == first { &mut report.differences } else { &mut report.unsettled };
        list.push(path.escape_ascii().to_string());
    }
    Ok(())
}

/// A chunk's offset, length and checksum.
type Chunk = (u64, usize, u32);

fn checksums(storage: &Storage) -> anyhow::Result<BTreeMap<u64, Vec<Chunk>>> {
    let mut files: BTreeMap<u64, Vec<Chunk>> = BTreeMap::new();
    storage.scan(keys::chunks(), &mut |key, content| {
        if let Some(Key::Chunk(file, number)) = Key::decode(&key) {
            let at = u64::from(number) * CHUNK_BYTES as u64;
            files.entry(file).or_default().push((at, content.len(), crc32c::crc32c(&content)));
        }
        Ok(())
    })?;
    Ok(files)
}

/// Whether the file begins with these chunks, and they cover `length`. A log may have grown since.
fn begins_with(path: &Path, length: u64, chunks: &[Chunk]) -> std::io::Result<bool> {
    let (file, mut end) = (File::open(path)?, 0);
    let read = |at: u64, length: u64| {
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| ErrorKind::FileTooLarge)?];
        file.read_exact_at(&mut bytes, at).map(|()| bytes)
    };
    for (at, bytes, checksum) in chunks {
        if !page::is_blank(&read(end, at - end)?)
            || crc32c::crc32c(&read(*at, *bytes as u64)?) != *checksum
        {
            return Ok(false);
        }
        end = at + *bytes as u64;
    }
    Ok(end >= length)
}
