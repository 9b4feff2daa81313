//! What a path means to the volume.

use std::ffi::{CStr, CString, OsStr, c_int};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use mysql_seam::Setup;
use mysql_seam::files::{Role, role};

use crate::shim::Shim;

/// A place in the file system. Paths are relative to the data directory.
pub enum Place {
    /// Not in the data directory.
    Outside,
    /// MariaDB's `ib_logfile0`.
    Log,
    /// One of MySQL's log files. They exist on the local disk, but only as names and lengths.
    LogSegment,
    /// A tablespace, which travels as redo.
    Space(Vec<u8>),
    /// The data directory itself, or its folder for temporary files.
    Local,
    /// Temporary data. Outside the data directory it is a temporary table, and its path is absolute.
    Temporary(Vec<u8>),
    /// Any other file or directory. It travels as events.
    Carried(Vec<u8>),
    /// Must not be created: a second log file, or a tablespace outside the data directory.
    Refused,
}

/// Classifies `path`, which is relative to the directory `at`.
pub fn classify(shim: &Shim, at: c_int, path: &CStr) -> Place {
    let is_space = path.to_bytes().ends_with(b".ibd") || path.to_bytes().ends_with(b".ibu");
    let directory = Path::new(OsStr::from_bytes(&shim.setup.directory));
    let resolved = resolve(at, Path::new(OsStr::from_bytes(path.to_bytes())));
    let inside = resolved.as_deref().and_then(|path| path.strip_prefix(directory).ok());
    match inside.map(|path| path.as_os_str().as_bytes()) {
        None if is_space && resolved.is_some() => Place::Refused,
        None => match resolved.as_deref().filter(|path| is_temporary_table(path)) {
            Some(path) => Place::Temporary(path.as_os_str().as_bytes().to_vec()),
            None => Place::Outside,
        },
        Some(path) => match role(shim.dialect.flavor, path) {
            Role::RingLog => Place::Log,
            Role::LogSegment => Place::LogSegment,
            Role::Space => Place::Space(path.to_vec()),
            Role::Local => Place::Local,
            Role::Temporary => Place::Temporary(path.to_vec()),
            Role::Carried => Place::Carried(path.to_vec()),
            Role::Refused => Place::Refused,
        },
    }
}

fn is_temporary_table(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"#sql"))
}

/// The canonical path of something that need not exist; `None` if its directory does not.
fn resolve(at: c_int, path: &Path) -> Option<PathBuf> {
    let base = if at == libc::AT_FDCWD { ".".into() } else { format!("/proc/self/fd/{at}") };
    let path = Path::new(&base).join(path);
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Some(parent.canonicalize().ok()?.join(name)),
        _ => path.canonicalize().ok(),
    }
}

/// The absolute form of a path in the data directory.
pub fn absolute(setup: &Setup, path: &[u8]) -> CString {
    let joined = Path::new(OsStr::from_bytes(&setup.directory)).join(OsStr::from_bytes(path));
    CString::new(joined.into_os_string().into_vec()).unwrap_or_default()
}
