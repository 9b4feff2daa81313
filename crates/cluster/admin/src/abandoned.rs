//! Deletes the temporary directories of drills, imports and upgrades that a crash has left (rule O240). Each may hold an
//! unencrypted copy of a whole database.
//!
//! A command locks its directory for as long as it runs. One of an earlier release may not, so a directory in which a
//! server works also stays.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use registry::NameSuffix;
use rustix::fs::{Mode, OFlags};
use system::processes::{INSTANCE_PROGRAMS, working_in};

/// Where the API server upgrades volumes.
const LARGE_FILES: &str = "/var/tmp";

/// Deletes them from the system's temporary directories, and returns them. What cannot be deleted is another user's.
#[must_use]
pub fn remove_all() -> Vec<PathBuf> {
    [remove_in(&std::env::temp_dir()), remove_in(Path::new(LARGE_FILES))].concat()
}

fn remove_in(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_temporary));
    ours.map(|entry| entry.path()).filter(|dir| remove(dir)).collect()
}

/// `sixfold-PURPOSE-KEY` from `migrate`, or `sixfold-VOLUME.SUFFIX` for a scratch instance.
fn is_temporary(name: &str) -> bool {
    let is_key = |key: &str| key.len() == 8 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
    let Some(rest) = name.strip_prefix("sixfold-") else { return false };
    match (rest.split_once('-'), NameSuffix::split(rest)) {
        (Some(("upgrade" | "import", key)), _) | (None, (key, Some(_))) => is_key(key),
        _ => false,
    }
}

fn remove(dir: &Path) -> bool {
    let has_server = || !working_in(dir, INSTANCE_PROGRAMS).is_empty();
    // Also before locking, since a lock beside a server tells other commands that its command is alive.
    if has_server() {
        return false;
    }
    let Ok(Some(_lock)) = try_lock(dir) else { return false };
    // Any user can make such a directory, so nothing in it is read and no link is followed.
    !has_server() && fs::remove_dir_all(dir).is_ok()
}

/// The right to use or delete the directory; `None` if another process has it, or has just deleted it.
pub(crate) fn try_lock(dir: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = rustix::fs::open(dir, flags, Mode::empty()).map_err(io::Error::from);
    match opened.and_then(|opened| try_lock_opened(opened.into(), dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        locked => locked,
    }
}

fn try_lock_opened(opened: File, dir: &Path) -> io::Result<Option<File>> {
    match opened.try_lock() {
        Err(TryLockError::WouldBlock) => return Ok(None),
        locked => locked?,
    }
    Ok((opened.metadata()?.ino() == fs::symlink_metadata(dir)?.ino()).then_some(opened))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_directory_gives_no_right_to_its_successor() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let earlier = File::open(&dir)?;
        fs::remove_dir(&dir)?;
        assert!(try_lock(dir.path())?.is_none());
        fs::create_dir(&dir)?;
        assert!(try_lock_opened(earlier, dir.path())?.is_none());
        assert!(try_lock(dir.path())?.is_some());
        Ok(())
    }

    #[test]
    fn only_our_directories_go_and_only_when_no_command_has_them() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = |name: &str| scratch.path().join(name);
        let gone = ["sixfold-0123abcd.verifying", "sixfold-import-0123abcd"];
        let kept = [
            "sixfold-upgrade-0123abcd",
            "sixfold-upgrade-notes",
            "sixfold-link-0123abcd",
            "sixfold-0123abcd",
            "sixfold-0123abcd.mine",
            "sixfold-0123abcd4567",
        ];
        for name in gone.iter().chain(&kept) {
            fs::create_dir_all(path(name).join("data")).expect("made");
        }
        std::os::unix::fs::symlink(path(kept[1]), path("sixfold-upgrade-ffffffff"))
            .expect("linked");
        // Reading the pipe would block, and following the link would reach what is kept.
        std::os::unix::fs::symlink(path(kept[1]), path(gone[0]).join("pgdata")).expect("linked");
        let pipe = path(kept[1]).join("postmaster.pid");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, Mode::RUSR).expect("made");
        let running = File::open(path(kept[0])).expect("opened");
        running.lock().expect("locked");
        let mut removed = remove_in(scratch.path());
        removed.sort();
        assert_eq!(removed, gone.map(path));
        assert!(kept.iter().all(|name| path(name).join("data").exists()));
    }
}
