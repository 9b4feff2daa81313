//! Builds a data directory from a volume: sparse tablespaces, whole copies of the other files, and a log with nothing
//! to apply. The server finds it as it would after a crash, and recovers transactions and DDL itself.

mod files;
mod log;
mod undo;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use daemon::directory;
pub use files::{FilledBinlogs, OldBinlogs, path_in};
use innodb::Flavor;
use innodb::log::PageId;
use innodb::page::PAGE_BYTES;
use log::StartingLog;
use mysql_seam::checksums::PageChecksum;
use mysql_seam::files::{Role, role};
use mysql_seam::inventory::{CachedSpace, Inventory};

use crate::catalog::{UNNAMED, lock};
use crate::dialect;
use crate::storage::{Stop, Storage};

/// The data directory, below the instance's.
pub const DATA: &str = "data";
/// Temporary files, below the instance's directory.
pub const TEMPORARY: &str = "tmp";
/// Sockets, the daemon's login and logs, below the instance's directory.
pub const RUN: &str = "run";
/// Where the installer makes a new volume's database, below the instance's directory.
pub(crate) const INSTALLED: &str = "new";
/// Has a folder for each server of a replica, which looks like an instance's directory.
const SERVERS: &str = "servers";
/// No tablespace has fewer pages.
const FILE_PAGES_MIN: u32 = 4;
/// Tablespaces whose first pages are in memory at once.
const SPACES_AT_ONCE: usize = 128;

pub struct Layout {
    pub log: StartingLog,
    pub spaces: Vec<(u32, Vec<u8>)>,
    /// Tablespaces that were announced for a path that was taken, or had no path yet. The server never wrote to their files.
    pub stillborn: Vec<u32>,
    pub old_binlogs: OldBinlogs,
    /// What was written, for the preload library to check its reads against.
    pub inventory: Inventory,
}

/// Gets the data directories of an instance's last role out of the way, and what a crash has left of a new database.
pub fn clear(dir: &Path) -> anyhow::Result<()> {
    fs::remove_file(dir.join(DATA)).ok(); // only a replica's is a link
    directory::delete_failed_starts(dir, |_| {});
    if directory::is_short_of_space(dir) {
        for name in [directory::ASIDE, DATA, TEMPORARY, SERVERS, INSTALLED] {
            fs::remove_dir_all(dir.join(name)).ok(); // what is left is moved aside
        }
    }
    directory::move_aside(dir, &[DATA, TEMPORARY, SERVERS, INSTALLED])
}

/// The folder of a replica's server, relative to the instance's directory.
pub fn home(number: u64) -> PathBuf {
    Path::new(SERVERS).join(number.to_string())
}

pub fn make_home(dir: &Path, number: u64) -> anyhow::Result<PathBuf> {
    directory::make_directory(&dir.join(SERVERS))?;
    directory::make_afresh(&dir.join(SERVERS), &number.to_string())?;
    let home = dir.join(home(number));
    std::os::unix::fs::symlink(Path::new("../..").join(RUN), home.join(RUN))?;
    Ok(home)
}

/// Whether a file is about the writer's replication from other servers.
pub fn is_replication_state(path: &[u8]) -> bool {
    !path.contains(&b'/') && (path.starts_with(b"relay") || path.ends_with(b".info"))
}

/// Creates a data directory in `dir`. No page in storage has an LSN above `innodb_lsn`.
pub fn build(
    dir: &Path,
    storage: &Storage,
    (innodb_lsn, log_bytes): (u64, u64),
    stop: Stop<'_>,
) -> anyhow::Result<Layout> {
    let data = dir.join(DATA);
    for directory in [&data, &dir.join(TEMPORARY)] {
        // volatile: the data directory is a cache, which the next start lays out again
        fs::create_dir(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    let (mut by_path, mut stillborn) = (BTreeMap::new(), Vec::new());
    for (id, space) in &lock(&storage.catalog).spaces {
        if space.path == UNNAMED || *by_path.entry(space.path.clone()).or_insert(*id) != *id {
            stillborn.push(*id);
        }
    }
    let spaces: Vec<_> = by_path.into_iter().map(|(path, id)| (id, path)).collect();
    let mut cached = Vec::new();
    let (copied, old_binlogs) = std::thread::scope(|scope| {
        let copied = scope.spawn(|| files::copy(&data, storage));
        for some in spaces.chunks(SPACES_AT_ONCE) {
            cached.extend(create_spaces(&data, storage, some, stop)?);
        }
        copied.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    let log = log::create(&data, &mut lock(&storage.catalog), &spaces, innodb_lsn, log_bytes)?;
    let inventory = Inventory { log: log.bytes.clone(), spaces: cached, files: copied };
    Ok(Layout { log, spaces, stillborn, old_binlogs, inventory })
}

/// Whether replicas and exports go without this file. A server with the writer's identity would use up the writer's GTIDs.
pub fn is_only_for_writer(path: &[u8]) -> bool {
    is_replication_state(path)
        || dialect::ALL.iter().any(|dialect| dialect.identity_files.contains(&path))
}

fn create_spaces(
    data: &Path,
    storage: &Storage,
    spaces: &[(u32, Vec<u8>)],
    stop: Stop<'_>,
) -> anyhow::Result<Vec<CachedSpace>> {
    let mut created = Vec::new();
    let flavor = lock(&storage.catalog).flavor;
    let first_pages = |space: u32| 0..(dialect::of(flavor).pages_read_at_start)(space);
    let ids = |&(space, _): &(u32, _)| first_pages(space).map(move |page| PageId { space, page });
    let mut pages =
        storage.pages(&spaces.iter().flat_map(ids).collect::<Vec<_>>(), stop)?.into_iter();
    for (space, path) in spaces {
        let pages: Vec<_> = pages.by_ref().take(first_pages(*space).len()).collect();
        let name = || path.escape_ascii().to_string();
        let first = pages[0].as_ref().with_context(|| format!("{} has no first page", name()))?;
        let size = flavor.file_pages(first).with_context(name)?.max(FILE_PAGES_MIN);
        lock(&storage.catalog).note_size(*space, size);
        let file = files::create(data, path)?;
        let length = u64::from(size) * PAGE_BYTES as u64;
        file.set_len(length).with_context(name)?;
        let later = if *space == 0 && dialect::of(flavor).has_undo_in_system {
            undo::read_at_start(&pages)
        } else {
            Vec::new()
        };
        let later = later.iter().map(|id| id.page).zip(storage.pages(&later, stop)?);
        let mut cached = CachedSpace { id: *space, length, pages: Vec::new() };
        for (number, page) in (0u32..).zip(pages).chain(later) {
            let Some(page) = page.filter(|page| !page.is_empty()) else { continue };
            let at = u64::from(number) * PAGE_BYTES as u64;
            file.write_all_at(&page, at).with_context(name)?;
            cached.length = cached.length.max(at + PAGE_BYTES as u64);
            cached.pages.push((number, PageChecksum::of(&page)));
        }
        created.push(cached);
    }
    Ok(created)
}

/// The paths of everything in a data directory that belongs to the volume, parents first. A directory's ends with a slash.
pub fn list(data: &Path, flavor: Flavor) -> std::io::Result<Vec<Vec<u8>>> {
    let (mut found, mut unread) = (Vec::new(), vec![Vec::<u8>::new()]);
    while let Some(directory) = unread.pop() {
        for entry in fs::read_dir(path_in(data, &directory))? {
            let entry = entry?;
            let mut path = [&directory[..], entry.file_name().as_bytes()].concat();
            if !matches!(role(flavor, &path), Role::Space | Role::Carried) {
                continue;
            }
            if entry.file_type()?.is_dir() {
                path.push(b'/');
                unread.push(path.clone());
            }
            found.push(path);
        }
    }
    Ok(found)
}

pub fn is_space(flavor: Flavor, path: &[u8]) -> bool {
    role(flavor, path) == Role::Space
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_starts_leave_a_bounded_number_of_directories() {
        let scratch = tempfile::tempdir().expect("a directory");
        let left_after = |starts: usize| {
            for _ in 0..starts {
                clear(scratch.path()).expect("cleared");
                fs::create_dir(scratch.path().join(DATA)).expect("made");
            }
            fs::read_dir(scratch.path().join(directory::ASIDE)).expect("there").count()
        };
        assert_eq!(left_after(20), left_after(20));
    }
}
