//! Files that have gone from the disk although the server has not removed them (rule `damage-stops-the-server`).
//!
//! The server would take the table for dropped. It would leave it out of a dump, or create it again and so replace it in
//! the volume.

use std::ffi::{CStr, c_char, c_int};

use interpose::{export, raw};
use ipc::sys;
use libc::AT_FDCWD;
use mysql_seam::Damage;

use crate::paths::{self, Place, classify};
use crate::requests::stop_for;
use crate::shim::{self, Shim};
use crate::support::lock;

fn is_gone(shim: &Shim, name: &[u8]) -> bool {
    sys::identity(&paths::absolute(&shim.setup, name)) == Err(libc::ENOENT)
}

fn stop(shim: &Shim, name: &[u8]) -> ! {
    let place = format!("{}, which is missing", String::from_utf8_lossy(name));
    stop_for(shim.board, Damage::Lost, &place)
}

/// Stops the server if the volume has this file, and the disk does not. No lock may be held.
pub fn check_carried(shim: &Shim, name: &[u8]) {
    // An old binary log has no length until it is copied.
    if shim.files.get(name).is_some_and(|file| !file.is_temporary && file.length().is_some())
        && is_gone(shim, name)
    {
        // Files are removed and renamed under this lock.
        let _sender = shim.stream.sender();
        if shim.files.get(name).is_some() && is_gone(shim, name) {
            stop(shim, name);
        }
    }
}

/// Takes the result of a call on a path, and stops the server if that should have been found. No lock may be held.
///
/// # Safety
/// The kernel has been given `path`, and errno is still that call's.
pub unsafe fn check(result: c_int, at: c_int, path: *const c_char) -> c_int {
    let is_missing = result < 0 && sys::errno() == libc::ENOENT && !path.is_null();
    if let Some(shim) = shim::get().filter(|_| is_missing) {
        // SAFETY: the caller's promise.
        match classify(shim, at, unsafe { CStr::from_ptr(path) }) {
            Place::Carried(name) => check_carried(shim, &name),
            Place::Space(name) => {
                let spaces = lock(&shim.cache.spaces);
                if spaces.contains_key(&name) && is_gone(shim, &name) {
                    stop(shim, &name);
                }
            }
            _ => {}
        }
        sys::set_errno(libc::ENOENT);
    }
    result
}

unsafe fn may_access(path: *const c_char, mode: c_int) -> c_int {
    // SAFETY: the caller's promise about `path`.
    unsafe {
        check(libc::syscall(libc::SYS_faccessat, AT_FDCWD, path, mode) as c_int, AT_FDCWD, path)
    }
}

/// The server lists the data directory for its databases, and each of those for its tables.
unsafe fn open_directory(path: *const c_char) -> *mut libc::DIR {
    const FLAGS: c_int = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_NONBLOCK | libc::O_CLOEXEC;
    if let Some(shim) = shim::get().filter(|_| !path.is_null()) {
        // SAFETY: the caller's promise about `path`.
        let names = match classify(shim, AT_FDCWD, unsafe { CStr::from_ptr(path) }) {
            Place::Carried(directory) => shim.files.names_in(&directory),
            Place::Local => shim.files.one_name_of_each_directory(),
            _ => Vec::new(),
        };
        names.iter().for_each(|name| check_carried(shim, name));
    }
    // SAFETY: the caller's promise about `path`. The descriptor is new, and becomes the stream's.
    unsafe {
        let fd = raw::openat(AT_FDCWD, path, FLAGS, 0);
        if fd < 0 {
            return std::ptr::null_mut();
        }
        let stream = libc::fdopendir(fd);
        if stream.is_null() {
            sys::close(fd);
        }
        stream
    }
}

export! {
    fn access (path: *const c_char, mode: c_int) -> c_int = may_access;
    fn opendir (path: *const c_char) -> *mut libc::DIR = open_directory;
}
