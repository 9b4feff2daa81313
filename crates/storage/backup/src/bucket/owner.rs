//! In a directory backup, what root writes goes to the directory's owner. Files are private, so the archiver, which
//! runs as that owner, could otherwise not read what an administrator's command has put there.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

/// Hands over the object at `key` and the folders above it, if root made them. Links are not followed.
pub(super) fn adopt(root: &Path, key: &str) -> io::Result<()> {
    let owner = fs::metadata(root)?;
    if owner.uid() == 0 {
        return Ok(());
    }
    let mut path = root.to_owned();
    for part in key.split('/') {
        path.push(part);
        match path.symlink_metadata() {
            Ok(found) if found.is_symlink() => break,
            Ok(found) if found.uid() == 0 => lchown(&path, Some(owner.uid()), Some(owner.gid())),
            found => found.map(drop),
        }
        // Deleted meanwhile; or this process is not root, and was able to write there all the same.
        .or_else(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::PermissionDenied => Ok(()),
            _ => Err(error),
        })?;
    }
    Ok(())
}
