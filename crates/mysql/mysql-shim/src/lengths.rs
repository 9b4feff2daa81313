//! The exported calls that tell a file's length. After a failed write-back the disk may have an older one, and the server
//! would take the rest for missing, or overwrite it. So they answer from memory (rule `files-are-checked`).

use std::ffi::{CStr, c_char, c_int};

use interpose::{export, raw};
use ipc::sys::set_errno;
use libc::{AT_FDCWD, off_t, syscall};

use crate::descriptors::{self, Kind};
use crate::paths::{Place, classify};
use crate::shim;
use crate::support::lock;

/// `None` if only the disk knows it.
pub fn of_descriptor(fd: c_int) -> Option<u64> {
    match descriptors::get(fd)? {
        (shim, Kind::Log) => Some(shim.setup.log_bytes),
        (_, Kind::Space(space)) => Some(space.length()),
        (_, kind) => kind.opened()?.file.length(),
    }
}

fn of_path(path: &CStr) -> Option<u64> {
    let shim = shim::get()?;
    match classify(shim, AT_FDCWD, path) {
        Place::Log => Some(shim.setup.log_bytes),
        Place::Space(name) => Some(lock(&shim.cache.spaces).get(&name)?.length()),
        Place::Carried(name) | Place::Temporary(name) => shim.files.get(&name)?.length(),
        Place::Outside | Place::LogSegment | Place::Local | Place::Refused => None,
    }
}

fn seek(fd: c_int, offset: off_t, from: c_int) -> off_t {
    match (from == libc::SEEK_END).then(|| of_descriptor(fd)).flatten() {
        Some(length) => raw::lseek(fd, offset.saturating_add(length.cast_signed()), libc::SEEK_SET),
        None => raw::lseek(fd, offset, from),
    }
}

/// # Safety
/// `status` is what the system call with this result has filled.
unsafe fn correct(
    result: libc::c_long,
    status: *mut libc::stat,
    length: impl FnOnce() -> Option<u64>,
) -> c_int {
    // SAFETY: the caller's promise; the kernel has accepted the pointer.
    let status = (result == 0).then(|| unsafe { &mut *status });
    if let Some(status) = status.filter(|status| status.st_mode & libc::S_IFMT == libc::S_IFREG) {
        let errno = ipc::sys::errno();
        status.st_size = length().map_or(status.st_size, u64::cast_signed);
        set_errno(errno);
    }
    result as c_int
}

unsafe fn status_of_descriptor(fd: c_int, status: *mut libc::stat) -> c_int {
    // SAFETY: the caller's promise about `status`.
    unsafe { correct(syscall(libc::SYS_fstat, fd, status), status, || of_descriptor(fd)) }
}

unsafe fn status_of_path(path: *const c_char, status: *mut libc::stat) -> c_int {
    // SAFETY: the caller's promises. The path is read only if the kernel has accepted it.
    unsafe {
        let result = syscall(libc::SYS_newfstatat, AT_FDCWD, path, status, 0);
        let result = correct(result, status, || of_path(CStr::from_ptr(path)));
        crate::missing::check(result, AT_FDCWD, path)
    }
}

/// The volume has no symbolic links.
unsafe fn status_of_link(path: *const c_char, status: *mut libc::stat) -> c_int {
    // SAFETY: the caller's promises. The path is read only if the kernel has accepted it.
    unsafe {
        let result =
            syscall(libc::SYS_newfstatat, AT_FDCWD, path, status, libc::AT_SYMLINK_NOFOLLOW);
        correct(result, status, || of_path(CStr::from_ptr(path)))
    }
}

/// What a server that was built with a C library before 2.33 calls.
unsafe fn versioned_of_descriptor(_version: c_int, fd: c_int, status: *mut libc::stat) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { status_of_descriptor(fd, status) }
}

/// As above.
unsafe fn versioned_of_path(
    _version: c_int,
    path: *const c_char,
    status: *mut libc::stat,
) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { status_of_path(path, status) }
}

/// As above.
unsafe fn versioned_of_link(
    _version: c_int,
    path: *const c_char,
    status: *mut libc::stat,
) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { status_of_link(path, status) }
}

export! {
    fn lstat64 (path: *const c_char, status: *mut libc::stat) -> c_int = status_of_link;
    fn __lxstat64 (version: c_int, path: *const c_char, status: *mut libc::stat) -> c_int = versioned_of_link;
    fn lseek64 (fd: c_int, offset: off_t, from: c_int) -> off_t = seek;
    fn fstat64 (fd: c_int, status: *mut libc::stat) -> c_int = status_of_descriptor;
    fn stat64 (path: *const c_char, status: *mut libc::stat) -> c_int = status_of_path;
    fn __fxstat64 (version: c_int, fd: c_int, status: *mut libc::stat) -> c_int = versioned_of_descriptor;
    fn __xstat64 (version: c_int, path: *const c_char, status: *mut libc::stat) -> c_int = versioned_of_path;
}
