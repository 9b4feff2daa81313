//! The files below a directory: the space they take, and their pages in the operating system's cache.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};

/// Bytes allocated.
///
/// # Errors
/// When the directory cannot be read.
pub fn used(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    each_file(dir, &mut |path| {
        bytes += fs::metadata(path)?.blocks() * 512;
        Ok(())
    })?;
    Ok(bytes)
}

/// Writes dirty pages.
///
/// # Errors
/// When a file cannot be synced.
pub fn sync(dir: &Path) -> Result<()> {
    let dir = File::open(dir)?;
    // SAFETY: syncfs(2) takes a descriptor, which is open.
    match unsafe { libc::syncfs(dir.as_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error().into()),
    }
}

/// Drops the files from the page cache. This needs no privileges, and leaves the rest of the machine alone.
///
/// # Errors
/// When a file cannot be opened or synced.
pub fn evict(dir: &Path) -> Result<()> {
    sync(dir)?;
    each_file(dir, &mut |path| {
        let file = File::open(path)?;
        // SAFETY: posix_fadvise(2) takes a descriptor, which is open.
        match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    })
}

/// Visits the regular files. One that a running server removes meanwhile is skipped.
pub fn each_file(dir: &Path, visit: &mut dyn FnMut(&Path) -> io::Result<()>) -> Result<()> {
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let visited = fs::symlink_metadata(&path).and_then(|found| {
            if found.is_dir() {
                pending.extend(fs::read_dir(&path)?.flatten().map(|entry| entry.path()));
            }
            if found.is_file() { visit(&path) } else { Ok(()) }
        });
        match visited {
            Err(error) if error.kind() == ErrorKind::NotFound && path != dir => {}
            visited => visited.with_context(|| format!("cannot read {}", path.display()))?,
        }
    }
    Ok(())
}
