//! Makes `pg_basebackup` a safe copy of the data directory, and any other copy one that does not start (rule L17).
//!
//! On disk, `PG_VERSION` holds a text that no PostgreSQL accepts. The server, and so a base backup, is shown the
//! real file instead.

use std::ffi::{CStr, c_char, c_int};

use interpose::export;
use seam::{PathText, sys};

use crate::symbols::{self, Backend};
use crate::{process, replay};

/// The file that the server is to see at this path, if that is another one.
pub unsafe fn substitute(at: c_int, path: *const c_char) -> Option<PathText> {
    let instance = process::instance().filter(|_| !path.is_null() && replay::is_server())?;
    // SAFETY: not null, and by the call's contract a terminated string.
    let directory = unsafe { CStr::from_ptr(path) }.to_bytes().strip_suffix(b"PG_VERSION")?;
    let is_data_directory = match directory {
        b"" | b"./" => at == libc::AT_FDCWD && process::in_pgdata(),
        _ => directory.strip_suffix(b"/") == Some(instance.pgdata().as_bytes()),
    };
    let real = instance.version_file();
    let exists = || real.as_c_str().is_some_and(|real| sys::identity(real).is_ok());
    (is_data_directory && process::quietly(exists)).then_some(real)
}

/// The path to give to the system: the substitute's, if there is one.
pub fn chosen(substitute: Option<&PathText>, path: *const c_char) -> *const c_char {
    substitute.and_then(PathText::as_c_str).map_or(path, CStr::as_ptr)
}

/// Called before `pg_control` is read, which a base backup does last. A standby's backup is consistent from the
/// minimum recovery point in that file. PostgreSQL moves the point past every page that it has written, but a page
/// fetched from storage may show anything replayed so far: the point is moved there.
pub fn reading_control_file() -> Option<()> {
    if symbols::backend()? != Backend::WalSender {
        return None;
    }
    // SAFETY: the signatures of these functions; the first takes null for "no timeline wanted".
    let (replayed, flush) = unsafe {
        let replayed: extern "C" fn(*mut u32) -> u64 = symbols::function(c"GetXLogReplayRecPtr")?;
        let flush: extern "C" fn(u64) = symbols::function(c"XLogFlush")?;
        (replayed, flush)
    };
    // In recovery a flush moves the point; afterwards everything replayed is flushed already.
    flush(replayed(std::ptr::null_mut()));
    Some(())
}

/// A base backup takes a file's length from here.
unsafe fn status(path: *const c_char, into: *mut libc::stat) -> c_int {
    // SAFETY: the C caller's promises about both arguments.
    let result = unsafe {
        let substitute = substitute(libc::AT_FDCWD, path);
        let path = chosen(substitute.as_ref(), path);
        libc::syscall(libc::SYS_newfstatat, libc::AT_FDCWD, path, into, libc::AT_SYMLINK_NOFOLLOW)
    };
    c_int::try_from(result).unwrap_or(-1)
}

/// What programs that were built for a C library before 2.33 call instead.
unsafe fn old_status(_version: c_int, path: *const c_char, into: *mut libc::stat) -> c_int {
    // SAFETY: the C caller's promises. 64-bit systems have one version of the struct.
    unsafe { status(path, into) }
}

export! {
    fn __lxstat, __lxstat64 (version: c_int, path: *const c_char, into: *mut libc::stat) -> c_int = old_status;
    fn lstat, lstat64 (path: *const c_char, into: *mut libc::stat) -> c_int = status;
}
