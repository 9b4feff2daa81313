//! A preload library for tests. It does in memory what storage does with a MySQL server's redo and page images, and
//! checks every page that the server writes. The README says how to run it.
//!
//! Reading order: `files`, `report`, `model`, `cut`, and the exported calls in this file.

#![expect(unsafe_code, reason = "exports of the C library's names, with its signatures")]

mod cut;
mod files;
mod model;
mod report;

use std::cell::Cell;
use std::ffi::{CStr, OsStr, c_char, c_int};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::slice;
use std::sync::{LazyLock, Mutex, PoisonError};

use files::Kind;
use interpose::{export, raw};
use libc::{off_t, size_t, ssize_t};
use model::Model;

static MODEL: LazyLock<Mutex<Option<Model>>> =
    LazyLock::new(|| Mutex::new(Model::from_environment()));

thread_local! {
    /// The model's own file calls come through here, too.
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

fn with_model(work: impl FnOnce(&mut Model)) {
    if IS_INSIDE.replace(true) {
        return;
    }
    if let Some(model) = MODEL.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
        work(model);
    }
    IS_INSIDE.set(false);
}

unsafe fn read_at(fd: c_int, into: *mut u8, length: size_t, at: off_t) -> ssize_t {
    // SAFETY: the caller's promise about `into`, of which the kernel has filled so many bytes.
    unsafe {
        let read = raw::pread(fd, into, length, at);
        if read > 0 && files::classify(&files::path_of(fd)) == Kind::Space {
            with_model(|model| model.read(slice::from_raw_parts_mut(into, read.cast_unsigned())));
        }
        read
    }
}

unsafe fn write_at(fd: c_int, from: *const u8, length: size_t, at: off_t) -> ssize_t {
    // SAFETY: the caller's promise about `from`.
    unsafe {
        let (path, bytes) = (files::path_of(fd), || slice::from_raw_parts(from, length));
        match files::classify(&path) {
            Kind::Log => with_model(|model| model.write_log(&path, at.cast_unsigned(), bytes())),
            Kind::Space => with_model(|model| model.write_pages(bytes())),
            Kind::Other => {}
        }
        raw::pwrite(fd, from, length, at)
    }
}

unsafe fn remove(path: *const c_char) -> c_int {
    // SAFETY: the caller's promise about `path`.
    unsafe {
        let name = Path::new(OsStr::from_bytes(CStr::from_ptr(path).to_bytes()));
        let mut result = None;
        // No cut may come between the two steps, or find the file just before it goes.
        with_model(|model| {
            if files::classify(name) == Kind::Space {
                model.delete(name);
            }
            result = Some(raw::unlinkat(libc::AT_FDCWD, path, 0));
        });
        result.unwrap_or_else(|| raw::unlinkat(libc::AT_FDCWD, path, 0))
    }
}

/// Waits for a cut, which goes through the files by their names.
unsafe fn move_file(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller's promise about both paths.
    let rename = || unsafe { libc::renameat(libc::AT_FDCWD, from, libc::AT_FDCWD, to) };
    let mut result = None;
    with_model(|_| result = Some(rename()));
    result.unwrap_or_else(rename)
}

#[used]
#[unsafe(link_section = ".fini_array")]
static ON_EXIT: extern "C" fn() = on_exit;

extern "C" fn on_exit() {
    with_model(|model| model.report.finish());
}

export! {
    fn pread64 (fd: c_int, into: *mut u8, length: size_t, at: off_t) -> ssize_t = read_at;
    fn pwrite64 (fd: c_int, from: *const u8, length: size_t, at: off_t) -> ssize_t = write_at;
    fn unlink (path: *const c_char) -> c_int = remove;
    fn rename (from: *const c_char, to: *const c_char) -> c_int = move_file;
}
