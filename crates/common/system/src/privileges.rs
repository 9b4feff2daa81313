//! From root to the `postgres` user: PostgreSQL refuses to run as root, and so should what feeds it.
//!
//! Order matters: directories are handed over first, then groups, then the user; nothing afterwards
//! can go back.

#![expect(unsafe_code, reason = "changing the process's user is a foreign call")]

use std::ffi::CString;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};

/// A user of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// Login name.
    pub name: String,
    /// User id.
    pub uid: u32,
    /// Id of the primary group.
    pub gid: u32,
}

/// Whether this process may become somebody else.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The variable with which an agent asks a daemon for [`User::become_without_keys`].
#[doc(hidden)]
pub const OWN_GROUP_ONLY: &str = "SIXFOLD_OWN_GROUP_ONLY";

/// The group that may read the host's TLS keys. Debian puts `postgres` in it.
#[doc(hidden)]
#[must_use]
pub fn key_group() -> Option<u32> {
    let groups = fs::read_to_string("/etc/group").ok()?;
    groups.lines().find_map(|line| line.strip_prefix("ssl-cert:")?.split(':').nth(1)?.parse().ok())
}

impl User {
    /// Looks the user up in `/etc/passwd`. Any other number but 0 is a user without an account, with a group of that id.
    pub fn find(name: &str) -> anyhow::Result<User> {
        let text = fs::read_to_string("/etc/passwd").context("cannot read /etc/passwd")?;
        let bare = name.parse().ok().filter(|id| *id != 0).map(|id| User {
            name: name.to_owned(),
            uid: id,
            gid: id,
        });
        match text.lines().find_map(|line| parse(line, name)).or(bare) {
            Some(user) => Ok(user),
            None => bail!(
                "user `{name}` does not exist, and database servers do not run as root; create it (the package postgresql-15 creates `postgres`, and mariadb-server `mysql`), or choose another user with --user"
            ),
        }
    }

    /// Whether the user may pass through every directory on the way to `path`.
    pub fn reaches(&self, path: &Path) -> bool {
        let Ok(path) = std::path::absolute(path) else { return false };
        path.ancestors().filter_map(|dir| fs::metadata(dir).ok()).all(|meta| {
            let mode = meta.permissions().mode();
            match (meta.uid() == self.uid, meta.gid() == self.gid) {
                (true, _) => mode & 0o100 != 0,
                (_, true) => mode & 0o010 != 0,
                _ => mode & 0o001 != 0,
            }
        })
    }

    /// Makes `dir` and all in it the user's. Cheap when the top is already.
    pub fn own(&self, dir: &Path) -> anyhow::Result<()> {
        let meta = fs::metadata(dir).with_context(|| format!("cannot stat {}", dir.display()))?;
        if meta.uid() == self.uid && meta.gid() == self.gid {
            return Ok(());
        }
        self.own_tree(dir)?;
        // A service may be started as the user at the next boot, with no one left to repeat this.
        Ok(durable::sync_dir(dir)?)
    }

    fn own_tree(&self, path: &Path) -> anyhow::Result<()> {
        let what = || format!("cannot change the owner of {} to {}", path.display(), self.name);
        if fs::symlink_metadata(path).with_context(what)?.is_dir() {
            for entry in fs::read_dir(path).with_context(what)? {
                self.own_tree(&entry.with_context(what)?.path())?;
            }
        }
        // The top last, so that an interrupted hand-over is begun again.
        std::os::unix::fs::lchown(path, Some(self.uid), Some(self.gid)).with_context(what)
    }

    /// Makes one file or directory the user's.
    pub fn own_one(&self, path: &Path) -> anyhow::Result<()> {
        chown(path, Some(self.uid), Some(self.gid)).with_context(|| {
            format!("cannot change the owner of {} to {}", path.display(), self.name)
        })
    }

    /// Becomes the user, for good. One without an account is in the group `ssl-cert`.
    pub fn become_for_good(&self) -> anyhow::Result<()> {
        self.become_with(key_group())
    }

    /// The same, but one without an account is only in its own group.
    #[doc(hidden)]
    pub fn become_without_keys(&self) -> anyhow::Result<()> {
        self.become_with(None)
    }

    fn become_with(&self, key_group: Option<u32>) -> anyhow::Result<()> {
        let name = CString::new(self.name.as_str()).context("invalid user name")?;
        let has_account = self.name != self.uid.to_string();
        let group = if has_account { self.gid } else { key_group.unwrap_or(self.gid) };
        // SAFETY: plain system calls; `name` outlives the call. The C library applies the
        // change to all threads.
        unsafe {
            ensure!(libc::initgroups(name.as_ptr(), group) == 0, self.failed("initgroups"));
            ensure!(libc::setgid(self.gid) == 0, self.failed("setgid"));
            ensure!(libc::setuid(self.uid) == 0, self.failed("setuid"));
            // A change of user hides /proc/self from the process itself; undo that.
            ensure!(libc::prctl(libc::PR_SET_DUMPABLE, 1, 0, 0, 0) == 0, self.failed("prctl"));
        }
        Ok(())
    }

    /// Has root do something with the user's access to files and sockets. Other threads are not affected.
    #[doc(hidden)]
    pub fn with_file_access<T>(&self, work: impl FnOnce() -> T) -> anyhow::Result<T> {
        // SAFETY: plain system calls, which return the previous id. An id of -1 changes nothing.
        let set = |uid, gid| unsafe {
            (libc::setfsuid(uid).cast_unsigned(), libc::setfsgid(gid).cast_unsigned())
        };
        let (uid, gid) = set(self.uid, self.gid);
        let outcome = (set(u32::MAX, u32::MAX) == (self.uid, self.gid)).then(work);
        set(uid, gid);
        // SAFETY: a plain system call. A change of these ids has turned core dumps off.
        unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 1, 0, 0, 0) };
        outcome.with_context(|| {
            format!("cannot act as user {}; that needs CAP_SETUID and CAP_SETGID", self.name)
        })
    }

    fn failed(&self, what: &str) -> String {
        let error = std::io::Error::last_os_error();
        format!("cannot switch to user {} ({what}): {error}", self.name)
    }
}

fn parse(line: &str, name: &str) -> Option<User> {
    let mut fields = line.split(':');
    if fields.next() != Some(name) {
        return None;
    }
    let (uid, gid) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(User { name: name.to_owned(), uid, gid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_its_whole_name() {
        let line = "postgres:x:101:104:PostgreSQL,,,:/var/lib/postgresql:/bin/bash";
        let user = User { name: "postgres".to_owned(), uid: 101, gid: 104 };
        assert_eq!(parse(line, "postgres"), Some(user));
        assert_eq!(parse(line, "post"), None);
        assert_eq!(User::find("root").expect("there").uid, 0);
        let error = User::find("no-such-user").expect_err("absent").to_string();
        assert!(error.contains("postgresql-15"), "{error}");
    }

    #[test]
    fn a_closed_directory_is_not_reached_by_others() {
        let dir = tempfile::tempdir().expect("a directory");
        let inside = dir.path().join("x");
        fs::create_dir(&inside).expect("made");
        let stranger = User { name: "stranger".to_owned(), uid: 4_000_000, gid: 4_000_000 };
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).expect("set");
        assert!(!stranger.reaches(&inside));
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o711)).expect("set");
        fs::set_permissions(&inside, fs::Permissions::from_mode(0o755)).expect("set");
        assert!(stranger.reaches(&inside));
    }
}
