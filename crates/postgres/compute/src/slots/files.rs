//! Looks at the files of slots in a data directory, which PostgreSQL may be changing.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bytes::Bytes;

/// The names in a directory.
pub(super) fn names(directory: &Path) -> anyhow::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| entry.map(name)).collect())
        .with_context(|| format!("cannot list {}", directory.display()))
}

/// A file's content; `None` when there is no such file.
pub(super) fn read(path: &Path) -> anyhow::Result<Option<Bytes>> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content.into())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Where the slots wait for a standby to load them.
pub(super) fn staged(pgdata: &Path) -> PathBuf {
    pgdata.join(&*seam::STAGED_SLOTS.to_string_lossy())
}

pub(super) fn is_standby(pgdata: &Path) -> anyhow::Result<bool> {
    pgdata.join("standby.signal").try_exists().context("cannot look for standby.signal")
}

pub(super) fn remove_staged(pgdata: &Path) -> anyhow::Result<()> {
    let staged = staged(pgdata);
    match staged.exists() {
        true => fs::remove_dir_all(&staged),
        false => Ok(()),
    }
    .with_context(|| format!("cannot remove {}", staged.display()))
}
