//! Temporary files without a name. What the server reads from them goes into indexes, results and the binary log, so they
//! are checked too (rule `files-are-checked`).

use std::ffi::{CStr, c_char, c_int};

use interpose::{export, raw};

use crate::checked::{CheckedFile, Opened};
use crate::descriptors::{self, Kind};
use crate::support::fatal;

/// The kind of a new one.
pub fn unnamed() -> Kind {
    Kind::Checked(Opened { file: CheckedFile::empty(b"a temporary file", true), appends: false })
}

/// The C library's function of this name.
///
/// # Safety
/// `T` is a function pointer with its signature.
unsafe fn original<T: Copy>(name: &CStr) -> T {
    // SAFETY: the name is terminated; libraries after this one are searched.
    let address = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    if address.is_null() {
        fatal(&format!("the C library has no {}", name.to_string_lossy()));
    }
    // SAFETY: the caller's promise.
    unsafe { std::mem::transmute_copy(&address) }
}

/// The server's way to make one where the file system has no `O_TMPFILE`.
unsafe fn make(template: *mut c_char, flags: c_int) -> c_int {
    type Make = unsafe extern "C" fn(*mut c_char, c_int) -> c_int;
    // SAFETY: that is its signature, and the caller's promises are passed on.
    let fd = unsafe { original::<Make>(c"mkostemp64")(template, flags) };
    if crate::shim::get().is_some() {
        descriptors::set(fd, Some(unnamed()));
    }
    fd
}

unsafe fn make_plainly(template: *mut c_char) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { make(template, 0) }
}

/// InnoDB keeps a copy of such a file's descriptor, and closes the first.
fn duplicate(fd: c_int) -> c_int {
    let copy = raw::dup(fd);
    let kind = descriptors::get(fd).map(|(_, kind)| kind);
    if matches!(&kind, Some(Kind::Checked(opened)) if opened.file.is_temporary) {
        descriptors::set(copy, kind);
    }
    copy
}

/// This library sees neither the calls nor the end of a stream. InnoDB has such files for its monitor's text.
unsafe fn open_stream(fd: c_int, mode: *const c_char) -> *mut libc::FILE {
    type Open = unsafe extern "C" fn(c_int, *const c_char) -> *mut libc::FILE;
    descriptors::set(fd, None);
    // SAFETY: that is its signature, and the caller's promises are passed on.
    unsafe { original::<Open>(c"fdopen")(fd, mode) }
}

/// Checks read into unaligned buffers, so `innodb_disable_sort_file_cache` must not take effect.
unsafe fn control(fd: c_int, command: c_int, mut argument: usize) -> c_int {
    if command == libc::F_SETFL && descriptors::get(fd).is_some() {
        argument &= !(libc::O_DIRECT as usize);
    }
    // SAFETY: the caller's promise about `argument`.
    unsafe { raw::fcntl(fd, command, argument) }
}

export! {
    fn mkostemp64 (template: *mut c_char, flags: c_int) -> c_int = make;
    fn fdopen (fd: c_int, mode: *const c_char) -> *mut libc::FILE = open_stream;
    fn mkstemp64 (template: *mut c_char) -> c_int = make_plainly;
    fn dup (fd: c_int) -> c_int = duplicate;
    fn fcntl, fcntl64 (fd: c_int, command: c_int, argument: usize) -> c_int = control;
}
