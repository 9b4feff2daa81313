//! The exported calls that MySQL imports, but uses only for features that are off or refused. Each either goes the way of
//! its ordinary counterpart, or fails on the volume's files.

use std::ffi::{CStr, c_char, c_int, c_uint};

use interpose::{export, raw};
use libc::{AT_FDCWD, iovec, off_t, size_t, ssize_t, syscall};

use crate::descriptors::{self, Kind};
use crate::paths::{Place, classify};
use crate::support::{outcome, to_c};
use crate::{clients, io, names, shim};

/// # Safety
/// `path` is null or a terminated string.
unsafe fn place(path: *const c_char) -> Place {
    match shim::get().filter(|_| !path.is_null()) {
        // SAFETY: the caller's promise.
        Some(shim) => classify(shim, AT_FDCWD, unsafe { CStr::from_ptr(path) }),
        None => Place::Outside,
    }
}

/// Writes only the first piece, which is a short write like any other.
unsafe fn first_piece(vector: *const iovec, count: c_int) -> (*mut u8, size_t) {
    // SAFETY: the caller's promise about `vector`.
    let mut pieces = (0..count.max(0) as usize).map(|index| unsafe { *vector.add(index) });
    let first = pieces.find(|piece| piece.iov_len > 0);
    first.map_or((std::ptr::null_mut(), 0), |piece| (piece.iov_base.cast(), piece.iov_len))
}

unsafe fn write_pieces(fd: c_int, vector: *const iovec, count: c_int) -> ssize_t {
    // SAFETY: the caller's promises are passed on.
    unsafe {
        if descriptors::get(fd).is_none() {
            return raw::writev(fd, vector, count);
        }
        let (from, length) = first_piece(vector, count);
        io::write_any(fd, from, length)
    }
}

unsafe fn write_pieces_at(fd: c_int, vector: *const iovec, count: c_int, at: off_t) -> ssize_t {
    // SAFETY: the caller's promises are passed on.
    unsafe {
        if descriptors::get(fd).is_none() {
            return raw::pwritev2(fd, vector, count, at, 0);
        }
        let (from, length) = first_piece(vector, count);
        io::pwrite_any(fd, from, length, at)
    }
}

/// Moves bytes between two descriptors, unless this library follows one of them.
fn move_bytes(descriptors: [c_int; 2], call: impl FnOnce() -> libc::c_long) -> ssize_t {
    let is_followed = descriptors.into_iter().any(|fd| descriptors::get(fd).is_some());
    to_c(if is_followed { Err(libc::EINVAL) } else { outcome(call()) })
}

unsafe fn send_file(to: c_int, from: c_int, at: *mut off_t, length: size_t) -> ssize_t {
    // SAFETY: the caller's promise about `at`.
    move_bytes([from, to], || unsafe { syscall(libc::SYS_sendfile, to, from, at, length) })
}

unsafe fn splice_any(
    from: c_int,
    from_at: *mut off_t,
    to: c_int,
    to_at: *mut off_t,
    length: size_t,
    flags: c_uint,
) -> ssize_t {
    // SAFETY: the caller's promise about the offsets.
    move_bytes([from, to], || unsafe {
        syscall(libc::SYS_splice, from, from_at, to, to_at, length, flags)
    })
}

unsafe fn send_message(fd: c_int, message: *const libc::msghdr, flags: c_int) -> ssize_t {
    if let Some((shim, Kind::Client(_))) = descriptors::get(fd) {
        clients::hold_reply(shim);
    }
    // SAFETY: the caller's promise about `message`.
    unsafe { syscall(libc::SYS_sendmsg, fd, message, flags) as ssize_t }
}

unsafe fn hard_link(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller's promise about both paths.
    to_c(unsafe {
        match (place(from), place(to)) {
            (Place::Outside, Place::Outside) => {
                outcome(raw::linkat(AT_FDCWD, from, AT_FDCWD, to, 0))
            }
            _ => Err(libc::EPERM),
        }
    })
}

unsafe fn remove_any(path: *const c_char) -> c_int {
    // SAFETY: the caller's promise about `path`.
    unsafe {
        match names::remove_at(AT_FDCWD, path, 0) {
            ..0 if ipc::sys::errno() == libc::EISDIR => {
                names::remove_at(AT_FDCWD, path, libc::AT_REMOVEDIR)
            }
            result => result,
        }
    }
}

unsafe fn open_stream(path: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    // SAFETY: the caller's promise about both strings.
    unsafe {
        let is_guarded = shim::get().is_some_and(|shim| shim.dialect.writes_through_stdio);
        let writes =
            || CStr::from_ptr(mode).to_bytes().iter().any(|letter| b"wa+".contains(letter));
        if is_guarded && writes() && !matches!(place(path), Place::Outside | Place::Local) {
            // `FLUSH TABLES t WITH READ LOCK` describes the table for an import of its file, which is refused. The server
            // crashes if it cannot write that.
            if CStr::from_ptr(path).to_bytes().ends_with(b".cfg") {
                return raw::fopen(c"/dev/null".as_ptr(), mode);
            }
            ipc::sys::set_errno(libc::EPERM);
            return std::ptr::null_mut();
        }
        raw::fopen(path, mode)
    }
}

export! {
    fn writev (fd: c_int, vector: *const iovec, count: c_int) -> ssize_t = write_pieces;
    fn pwritev64 (fd: c_int, vector: *const iovec, count: c_int, at: off_t) -> ssize_t = write_pieces_at;
    fn sendfile64 (to: c_int, from: c_int, at: *mut off_t, length: size_t) -> ssize_t = send_file;
    fn splice (from: c_int, from_at: *mut off_t, to: c_int, to_at: *mut off_t, length: size_t, flags: c_uint) -> ssize_t = splice_any;
    fn sendmsg (fd: c_int, message: *const libc::msghdr, flags: c_int) -> ssize_t = send_message;
    fn link (from: *const c_char, to: *const c_char) -> c_int = hard_link;
    fn remove (path: *const c_char) -> c_int = remove_any;
    fn fopen64 (path: *const c_char, mode: *const c_char) -> *mut libc::FILE = open_stream;
}
