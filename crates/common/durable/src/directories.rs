//! Durable changes of names: creating directories, renaming and removing.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use crate::error::Error;

/// The directory that holds `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Creates a directory and its missing parents, for the owner only.
///
/// # Errors
/// When the file system refuses.
pub fn create_dir_all(dir: &Path) -> Result<(), Error> {
    create_dir_all_with(dir, || DirBuilder::new().recursive(true).mode(0o700).create(dir))
}

/// The same for a caller that chooses the modes: `create` makes the directory and its missing parents.
///
/// # Errors
/// When `create` fails, or the file system refuses.
pub fn create_dir_all_with(
    dir: &Path,
    create: impl FnOnce() -> io::Result<()>,
) -> Result<(), Error> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    create().map_err(Error::of("create", dir))?;
    missing.into_iter().try_for_each(sync_name)
}

/// Renames a file or directory whose content is durable already.
///
/// # Errors
/// When the file system refuses.
pub fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).map_err(Error::of("rename", from))?;
    sync_name(to)?;
    if parent(from) == parent(to) { Ok(()) } else { sync_dir(parent(from)) }
}

/// Removes a file, if there is one.
///
/// # Errors
/// When the file system refuses.
pub fn remove_file(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Ok(()) => sync_dir(parent(path)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::of("remove", path)(error)),
    }
}

/// Makes the names in a directory durable.
///
/// # Errors
/// When the file system refuses.
pub fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::of("sync", dir))
}

/// Makes the name of a file or directory durable.
///
/// # Errors
/// When the file system refuses.
pub fn sync_name(path: &Path) -> Result<(), Error> {
    match File::open(parent(path)) {
        // The parent of a service's directory may only be searchable.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => sync_file_system(path),
        opened => opened.and_then(|dir| dir.sync_all()).map_err(Error::of("sync", parent(path))),
    }
}

/// Makes everything on the file system of `path` durable: for whole trees, and for what other programs wrote.
///
/// # Errors
/// When the file system refuses.
pub fn sync_file_system(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|file| Ok(rustix::fs::syncfs(file)?)).map_err(Error::of("sync", path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn directories_are_private_and_may_exist_but_not_as_files() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path().join("a/b");
        for _ in 0..2 {
            create_dir_all(&dir).expect("created");
        }
        for made in [&dir, parent(&dir)] {
            assert_eq!(fs::metadata(made).expect("there").mode() & 0o777, 0o700);
        }
        let file = dir.join("file");
        fs::write(&file, "").expect("written");
        let error = create_dir_all(&file).expect_err("a file");
        assert_eq!(error.to_string(), format!("cannot create {}", file.display()));
        assert_eq!(io::Error::from(error).kind(), ErrorKind::AlreadyExists);
    }

    #[test]
    fn a_file_moves_between_directories_and_may_be_removed_twice() {
        let scratch = tempfile::tempdir().expect("a directory");
        let (from, to) = (scratch.path().join("file"), scratch.path().join("a/file"));
        fs::write(&from, "x").expect("written");
        create_dir_all(parent(&to)).expect("created");
        rename(&from, &to).expect("moved");
        assert_eq!((from.exists(), to.exists()), (false, true));
        for _ in 0..2 {
            remove_file(&to).expect("removed");
        }
        assert!(!to.exists());
        assert_eq!(parent(Path::new("bare")), Path::new("."));
    }
}
