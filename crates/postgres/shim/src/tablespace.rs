//! Tablespaces lie below their instance's directory, wherever they are said to be: they are caches like the rest, another
//! host need not have the place, and on one machine a replica would change its writer's files there.

#![expect(
    clippy::undocumented_unsafe_blocks,
    reason = "every block passes on the promises of the C caller about its own arguments"
)]

use std::ffi::{CStr, c_char, c_int};

use interpose::export;
use libc::mode_t;
use seam::sys;

use crate::place::{self, Place};
use crate::{process, raw, replay};

const HERE: c_int = libc::AT_FDCWD;
const LINKS: &[u8] = b"pg_tblspc/";

/// Whether the server wants to make a tablespace's directory in the place that it was told.
pub unsafe fn is_foreign_directory(at: c_int, path: *const c_char) -> bool {
    let text = unsafe { CStr::from_ptr(path) }.to_bytes();
    process::instance().is_some_and(|at| text.ends_with(at.tablespace_directory().as_bytes()))
        && replay::is_server()
        && matches!(unsafe { place::of(at, path) }, Place::Outside)
}

/// The tablespace that a link in the data directory stands for.
unsafe fn tablespace(link: *const c_char) -> Option<u32> {
    let pgdata = process::instance()?.pgdata();
    let text = unsafe { CStr::from_ptr(link) }.to_bytes();
    let relative = match text.strip_prefix(pgdata.as_bytes()) {
        Some(below) => below.strip_prefix(b"/")?,
        None if process::in_pgdata() => text,
        None => return None,
    };
    std::str::from_utf8(relative.strip_prefix(LINKS)?).ok()?.parse().ok()
}

/// Makes a tablespace's directory below the instance's, and the link to it.
unsafe fn link_own(oid: u32, link: *const c_char) -> Result<(), i32> {
    let instance = process::instance().ok_or(libc::EIO)?;
    let mut path = instance.tablespace(oid);
    let make = |path: &seam::PathText| {
        let path = path.as_c_str().ok_or(libc::ENAMETOOLONG)?;
        match unsafe { raw::mkdirat(HERE, path.as_ptr(), 0o700) } {
            0 => Ok(()),
            _ if sys::errno() == libc::EEXIST => Ok(()),
            _ => Err(sys::errno()),
        }
    };
    make(&path)?;
    let target = path;
    path.push(b"/").push(instance.tablespace_directory().as_bytes());
    make(&path)?;
    let target = target.as_c_str().ok_or(libc::ENAMETOOLONG)?;
    match unsafe { raw::symlinkat(target.as_ptr(), HERE, link) } {
        0 => Ok(()),
        _ => Err(sys::errno()),
    }
}

unsafe fn link_any(target: *const c_char, link: *const c_char) -> c_int {
    if let Some(oid) = unsafe { tablespace(link) } {
        return match process::quietly(|| unsafe { link_own(oid, link) }) {
            Ok(()) => 0,
            Err(errno) => {
                sys::set_errno(errno);
                -1
            }
        };
    }
    unsafe { raw::symlinkat(target, HERE, link) }
}

/// Before a tablespace is made its location's mode is set. Whoever replays that need not have it.
unsafe fn change_mode(path: *const c_char, mode: mode_t) -> c_int {
    let before = sys::errno();
    let result = unsafe { raw::fchmodat(HERE, path, mode) };
    let missing = result != 0 && sys::errno() == libc::ENOENT;
    if missing
        && matches!(unsafe { place::of(HERE, path) }, Place::Outside)
        && replay::in_recovery()
    {
        sys::set_errno(before);
        return 0;
    }
    result
}

export! {
    fn symlink (target: *const c_char, link: *const c_char) -> c_int = link_any;
    fn chmod (path: *const c_char, mode: mode_t) -> c_int = change_mode;
}
