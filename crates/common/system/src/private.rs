//! Keeps other users out of Sixfold's files: new ones through the umask, existing ones at each start.
//!
//! A directory option may name a place that holds other things, so only entries with Sixfold's names are changed.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use rustix::fs::Mode;

use crate::privileges::is_root;
use crate::say;

/// Entries of a storage node's directory.
pub const NODE: &[&str] = &["identity.json", "keys", "log", "metadata", "reserve", "seg"];
/// Entries of a control process's directory.
pub const CONTROL: &[&str] = &["cluster", "control.redb"];
/// Entries of a backup directory.
pub const BACKUP: &[&str] = &["owner", "volumes"];
/// Entries of an instance's directory.
pub const INSTANCE: &[&str] = &[
    "attachment.json",
    "clean_stop.json",
    "daemon.lock",
    "data",
    "initdb",
    "kept",
    "libsixfold_shim.so",
    "new",
    "old",
    "pgdata",
    "postgres.log",
    "run",
    "shm",
    "tablespaces",
    "tmp",
    "volume",
];

const OTHERS: u32 = 0o077;
const SEARCH: u32 = 0o011;
const STICKY: u32 = 0o1000;

/// Makes everything that this process and its children create private to its owner.
pub fn restrict_new_files() {
    rustix::process::umask(Mode::from_raw_mode(OTHERS));
}

/// Creates a directory that PostgreSQL's user must pass through, with its missing parents. As root, others may
/// search them but not list them.
pub fn create_passage(dir: &Path) -> io::Result<()> {
    // Through the umask, so that a process that starts at the same time never finds one closed.
    let denied = if is_root() { OTHERS & !SEARCH } else { OTHERS };
    let create = || {
        let before = rustix::process::umask(Mode::from_raw_mode(denied));
        // volatile: `durable` syncs it below
        let created = fs::create_dir_all(dir);
        rustix::process::umask(before);
        created
    };
    Ok(durable::create_dir_all_with(dir, create)?)
}

/// Creates the missing parents of a service's directory as passages: an instance's directory may lie beside it. A
/// failure is left to the service, which reports it when it creates the directory itself.
pub fn create_parents(dir: &Path) {
    if let Some(parent) = std::path::absolute(dir).ok().as_deref().and_then(Path::parent) {
        create_passage(parent).ok();
    }
}

/// Takes from an existing directory all that [`create_passage`] would not have given it.
pub fn tighten_passage(dir: &Path) {
    let denied = if is_root() { OTHERS & !SEARCH } else { OTHERS };
    warn(dir, fs::metadata(dir).and_then(|found| deny(dir, &found, denied)));
}

/// Makes the named entries of `dir` private, with their contents, and `dir` too unless it is shared with other
/// files or users. A failure is reported and does not keep a service from starting.
pub fn tighten(dir: &Path, names: &[&str]) {
    tighten_entries(dir, names);
    let close = || {
        let own = fs::metadata(dir)?;
        let is_ours = |entry: io::Result<fs::DirEntry>| {
            let Ok(entry) = entry else { return false };
            let name = entry.file_name();
            let is_private =
                |found: Metadata| found.uid() == own.uid() && found.mode() & OTHERS == 0;
            name == "lost+found"
                || names.iter().any(|ours| name == *ours)
                || entry.metadata().is_ok_and(is_private)
        };
        let is_exclusive = own.mode() & STICKY == 0 && fs::read_dir(dir)?.all(is_ours);
        if is_exclusive { deny(dir, &own, OTHERS) } else { Ok(()) }
    };
    warn(dir, close());
}

/// Makes the named entries of `dir` private, with their contents.
pub fn tighten_entries(dir: &Path, names: &[&str]) {
    for name in names {
        let path = dir.join(name);
        // An operator may have moved one to another disk. Root follows no links: another user may have made them.
        let path = if is_root() { path } else { path.canonicalize().unwrap_or(path) };
        tighten_tree(&path);
    }
}

/// Gives the named entries of `dir` to its owner, after root has worked in a service's directory.
pub fn return_to_owner(dir: &Path, names: &[&str]) -> io::Result<()> {
    let owner = fs::metadata(dir).ok().filter(|owner| is_root() && owner.uid() != 0);
    let Some(owner) = owner else { return Ok(()) };
    let mut present = names.iter().map(|name| dir.join(name)).filter(|path| path.exists());
    present.try_for_each(|path| lchown(path, Some(owner.uid()), Some(owner.gid())))
}

/// A directory comes after its contents, so one that is private needs no visit.
fn tighten_tree(path: &Path) {
    let visit = || {
        let found = fs::symlink_metadata(path)?;
        if found.is_symlink() || found.mode() & OTHERS == 0 {
            return Ok(());
        }
        if found.is_dir() {
            fs::read_dir(path)?.flatten().for_each(|entry| tighten_tree(&entry.path()));
        }
        deny(path, &found, OTHERS)
    };
    warn(path, visit());
}

fn deny(path: &Path, found: &Metadata, bits: u32) -> io::Result<()> {
    match found.mode() & bits {
        0 => Ok(()),
        _ => fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o7777 & !bits)),
    }
}

fn warn(path: &Path, outcome: io::Result<()>) {
    match outcome {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            let path = path.display();
            say(&format!("warning: cannot make {path} private ({error}); run `chmod go=` on it"));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_entries_are_changed_and_a_shared_directory_stays_open() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path();
        let mode = |name: &str| fs::metadata(dir.join(name)).expect("there").mode() & 0o777;
        fs::create_dir_all(dir.join("seg/a")).expect("made");
        for name in ["seg/a/1.pages", "notes"] {
            fs::write(dir.join(name), "x").expect("written");
        }
        std::os::unix::fs::symlink(dir.join("notes"), dir.join("seg/link")).expect("linked");
        for name in ["", "seg", "seg/a", "seg/a/1.pages", "notes"] {
            let open = if dir.join(name).is_dir() { 0o755 } else { 0o644 };
            fs::set_permissions(dir.join(name), Permissions::from_mode(open)).expect("set");
        }
        tighten(dir, NODE);
        let modes = ["", "seg", "seg/a", "seg/a/1.pages", "notes"].map(mode);
        assert_eq!(modes, [0o755, 0o700, 0o700, 0o600, 0o644]);
        fs::remove_file(dir.join("notes")).expect("removed");
        tighten(dir, NODE);
        assert_eq!(mode(""), 0o700);
    }
}
