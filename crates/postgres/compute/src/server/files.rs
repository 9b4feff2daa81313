//! Files and directories that only the server's user may read.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::Context as _;
pub use daemon::directory::make_directory;

use crate::disk::with_room;

pub(crate) fn open_for_writing(path: &Path) -> io::Result<fs::File> {
    // volatile: the data directory is a cache, which the next start lays out again
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Writes a whole file, for the owner only.
///
/// # Errors
/// When the file system refuses.
pub fn write_file(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let write = || {
        let mut file = open_for_writing(path)?;
        file.set_len(0).and_then(|()| file.write_all(content))
    };
    with_room(path, content.len(), write)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Replaces a file that must survive a loss of power, for the owner only.
pub(crate) fn replace_durably(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    with_room(path, content.len(), || Ok(durable::replace(path, content)?))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Writes a whole file under another name and renames it: readers see the old content or the new. It is not synced.
///
/// # Errors
/// When the file system refuses.
pub fn replace_file(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".new");
    let replace = || {
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // volatile: the data directory is a cache, which the next start lays out again
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
        file.write_all(content)?;
        fs::rename(&draft, path)
    };
    with_room(path, content.len(), replace)
        .with_context(|| format!("cannot write {}", path.display()))
}
