//! In a directory backup, what root writes goes to the directory's owner. Files are private, so the archiver, which
//! runs as that owner, could otherwise not read what an administrator's command has put there.
//!
//! An object has its owner before it has its name, so that no crash leaves one that only root can read (rule B241).

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown, lchown};
use std::path::Path;

/// Whether this process is root, and the directory another user's.
pub(super) fn is_anothers(root: &Path) -> bool {
    rustix::process::geteuid().is_root() && fs::metadata(root).is_ok_and(|found| found.uid() != 0)
}

/// Stores an object for the directory's owner, who also gets the folders above it. No link is handed over.
pub(super) fn put(root: &Path, key: &str, object: &[u8]) -> io::Result<()> {
    let owner = fs::metadata(root)?;
    let (user, group) = (Some(owner.uid()), Some(owner.gid()));
    let (folders, name) = key.rsplit_once('/').unwrap_or(("", key));
    let (mut dir, mut is_inside) = (root.to_owned(), true);
    for folder in folders.split_terminator('/') {
        dir.push(folder);
        durable::create_dir_all(&dir)?;
        let found = dir.symlink_metadata()?;
        is_inside &= !found.is_symlink();
        if is_inside && found.uid() == 0 {
            unless_denied(lchown(&dir, user, group))?;
            durable::sync_dir(&dir)?;
        }
    }
    // Named as `object_store` names its own, which listings leave out.
    let draft = format!("{name}#{}", RandomState::new().hash_one(()));
    let fill = |file: &mut File| {
        if is_inside {
            unless_denied(fchown(&*file, user, group))?;
        }
        file.write_all(object)
    };
    Ok(durable::replace_via(&dir.join(name), draft.as_ref(), fill)?)
}

/// A file server may let root write and yet not change an owner.
fn unless_denied(changed: io::Result<()>) -> io::Result<()> {
    match changed {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        changed => changed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_and_its_folders_belong_to_the_directorys_owner() {
        let scratch = tempfile::tempdir().expect("a directory");
        let root = scratch.path();
        // Only root may give it away; for another user the rest holds trivially.
        assert_eq!(lchown(root, Some(65534), Some(65534)).is_ok(), is_anothers(root));
        let owner = fs::metadata(root).expect("there").uid();
        for key in ["top", "a/b/object", "a/b/object"] {
            put(root, key, key.as_bytes()).expect("stored");
            assert_eq!(fs::read(root.join(key)).expect("read"), key.as_bytes());
        }
        for name in ["top", "a", "a/b", "a/b/object"] {
            assert_eq!(fs::metadata(root.join(name)).expect("there").uid(), owner, "{name}");
        }
        assert_eq!(fs::read_dir(root.join("a/b")).expect("listed").count(), 1);
    }
}
