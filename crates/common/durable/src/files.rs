//! Whole files: written as a draft, synced, and only then given their name (rules W240 to W243).

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, Mode, OFlags, linkat, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::directories::parent;
use crate::error::Error;

/// A file's mode, whatever the umask, and its owner if that is not to be the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    mode: u32,
    user: Option<u32>,
    group: Option<u32>,
}

impl Access {
    /// For the owner only.
    pub const PRIVATE: Access = Access::mode(0o600);
    /// Everybody may read it.
    pub const PUBLIC: Access = Access::mode(0o644);

    /// With these permission bits.
    #[must_use]
    pub const fn mode(mode: u32) -> Access {
        Access { mode, user: None, group: None }
    }

    /// The mode, user and group of an existing file.
    #[must_use]
    pub fn of(file: &Metadata) -> Access {
        Access::mode(file.mode() & 0o777).user(file.uid()).group(file.gid())
    }

    /// Owned by this user.
    #[must_use]
    pub const fn user(self, uid: u32) -> Access {
        Access { user: Some(uid), ..self }
    }

    /// Owned by this group.
    #[must_use]
    pub const fn group(self, gid: u32) -> Access {
        Access { group: Some(gid), ..self }
    }

    /// Gives it to an open file.
    ///
    /// # Errors
    /// When the process may not.
    pub fn apply(self, file: &File) -> io::Result<()> {
        // Only what differs: some file systems refuse every change.
        let found = file.metadata()?;
        let user = self.user.filter(|uid| *uid != found.uid());
        let group = self.group.filter(|gid| *gid != found.gid());
        if user.is_some() || group.is_some() {
            fchown(file, user, group)?;
        }
        if found.mode() & 0o777 != self.mode {
            file.set_permissions(Permissions::from_mode(self.mode))?;
        }
        Ok(())
    }
}

/// Creates or replaces a file, for the owner only.
///
/// # Errors
/// When the file system refuses. The file then has its old content, or the new if only the last sync failed.
pub fn replace(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Error> {
    replace_with(path, |file| file.write_all(content.as_ref()))
}

/// [`replace`] with another mode or owner.
///
/// # Errors
/// The same.
pub fn replace_as(path: &Path, content: impl AsRef<[u8]>, access: Access) -> Result<(), Error> {
    replace_with(path, |file| access.apply(file).and_then(|()| file.write_all(content.as_ref())))
}

/// [`replace`] with what `fill` makes of an empty, private file.
///
/// # Errors
/// The same, or that of `fill`.
pub fn replace_with(
    path: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<(), Error> {
    let dir = File::open(parent(path)).map_err(Error::of("write", path))?;
    replace_in(&dir, path, fill)
}

/// [`replace_with`] in a directory that is open already. Only the last part of `path` is looked up.
///
/// # Errors
/// The same.
pub fn replace_in(
    dir: &File,
    path: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<(), Error> {
    let publish = |draft: &OsStr, name: &OsStr| Ok(renameat(dir, draft, dir, name)?);
    write(dir, path, &usual_draft(path), fill, publish).map_err(Error::of("write", path))
}

/// [`replace_with`] for a file that several processes may write at once. The caller chooses a name for the `draft` that
/// no other uses, and sees to it that one which a crash leaves is removed.
///
/// # Errors
/// The same.
pub fn replace_via(
    path: &Path,
    draft: &OsStr,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<(), Error> {
    let dir = File::open(parent(path)).map_err(Error::of("write", path))?;
    let publish = |draft: &OsStr, name: &OsStr| Ok(renameat(&dir, draft, &dir, name)?);
    write(&dir, path, draft, fill, publish).map_err(Error::of("write", path))
}

/// Creates a file, for the owner only.
///
/// # Errors
/// When it exists, or the file system refuses.
pub fn create_new(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Error> {
    let create = || {
        let dir = File::open(parent(path))?;
        let publish = |draft: &OsStr, name: &OsStr| {
            linkat(&dir, draft, &dir, name, AtFlags::empty())?;
            remove(&dir, draft)
        };
        write(&dir, path, &usual_draft(path), |file| file.write_all(content.as_ref()), publish)
    };
    create().map_err(Error::of("create", path))
}

/// Hidden, because an operator may be preparing `NAME.new`.
fn usual_draft(path: &Path) -> OsString {
    [OsStr::new("."), path.file_name().unwrap_or_default(), OsStr::new(".new")]
        .into_iter()
        .collect()
}

fn write(
    dir: &File,
    path: &Path,
    draft: &OsStr,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
    publish: impl FnOnce(&OsStr, &OsStr) -> io::Result<()>,
) -> io::Result<()> {
    let name = path.file_name().ok_or(ErrorKind::InvalidFilename)?;
    remove(dir, draft)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(dir, draft, flags, Mode::RUSR | Mode::WUSR)?);
    let written =
        fill(&mut file).and_then(|()| file.sync_all()).and_then(|()| publish(draft, name));
    if written.is_err() {
        remove(dir, draft).ok(); // the first error says more
    }
    written.and_then(|()| dir.sync_all())
}

fn remove(dir: &File, name: &OsStr) -> io::Result<()> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn names(dir: &Path) -> Vec<OsString> {
        let entries = fs::read_dir(dir).expect("listed");
        let mut names: Vec<_> = entries.map(|entry| entry.expect("listed").file_name()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_has_the_mode_that_was_asked_for() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("file");
        let found = || fs::metadata(&path).expect("there");
        replace_as(&path, "one", Access::mode(0o666)).expect("written");
        replace_as(&path, "two", Access::of(&found())).expect("written");
        assert_eq!(found().mode() & 0o777, 0o666);
        replace(&path, "3").expect("written");
        assert_eq!(found().mode() & 0o777, 0o600);
        assert_eq!(fs::read(&path).expect("read"), b"3");
    }

    #[test]
    fn a_write_that_fails_leaves_the_old_file_and_no_draft() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("file");
        create_new(&path, "old").expect("created");
        let full = replace_with(&path, |file| {
            file.write_all(b"half")?;
            assert_eq!(fs::read(&path)?, b"old");
            Err(Errno::NOSPC.into())
        });
        assert_eq!(io::Error::from(full.expect_err("full")).kind(), ErrorKind::StorageFull);
        let exists = create_new(&path, "new").expect_err("it exists");
        assert_eq!(io::Error::from(exists).kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("read"), b"old");
        assert_eq!(names(scratch.path()), ["file"]);
    }

    #[test]
    fn an_old_draft_is_removed_and_no_link_is_followed() {
        let scratch = tempfile::tempdir().expect("a directory");
        let (path, other) = (scratch.path().join("file"), scratch.path().join("other"));
        fs::write(&other, "kept").expect("written");
        for link in ["file", ".file.new"] {
            std::os::unix::fs::symlink(&other, scratch.path().join(link)).expect("linked");
        }
        replace(&path, "new").expect("written");
        assert_eq!(fs::read(&other).expect("read"), b"kept");
        assert_eq!(fs::read(&path).expect("read"), b"new");
        assert_eq!(names(scratch.path()), ["file", "other"]);
    }
}
