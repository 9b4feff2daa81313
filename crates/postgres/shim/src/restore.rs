//! The export by which a standby gets files of the log: its `restore_command` begins with the word
//! [`WORD`], and is then a request to the driver instead of a program.

use std::ffi::{CStr, c_char, c_int, c_void};

use interpose::export;
use seam::Request;

use crate::{driver, process};

/// First word of such a command; a file's name follows.
const WORD: &[u8] = b"sixfold-restore ";
/// What `system` answers for a program that ended with status 1: there is no such file.
const NOT_THERE: c_int = 1 << 8;

/// The file that a command wants; none when it is a program's.
fn wanted(command: &[u8]) -> Option<Request> {
    let name = command.strip_prefix(WORD)?;
    let number = |at: usize| {
        let digits = name.get(at..at + 8)?;
        u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    // Whatever else PostgreSQL may ask for (backup labels) is nowhere: timeline 0 has no files.
    let segment = if name.len() == 24 { number(8).zip(number(16)) } else { None };
    let history = name.get(8..) == Some(b".history");
    let timeline = number(0).filter(|_| history || segment.is_some()).unwrap_or(0);
    Some(Request::Restore { timeline, segment })
}

unsafe fn run(command: *const c_char) -> c_int {
    if !command.is_null() && process::instance().is_some() {
        // SAFETY: the caller's promise about `command`.
        let text = unsafe { CStr::from_ptr(command) };
        if let Some(request) = wanted(text.to_bytes()) {
            crate::replay::hold::before_restore();
            return match process::quietly(|| driver::tell(&request)) {
                Ok(()) => 0,
                Err(_errno) => NOT_THERE,
            };
        }
    }
    // SAFETY: a terminated name; what follows this library is searched.
    let next: *mut c_void = unsafe { libc::dlsym(libc::RTLD_NEXT, c"system".as_ptr()) };
    if next.is_null() {
        return -1;
    }
    // SAFETY: the C library's `system`, and the caller's promise about `command`.
    unsafe {
        let next: unsafe extern "C" fn(*const c_char) -> c_int = std::mem::transmute(next);
        next(command)
    }
}

export! {
    fn system (command: *const c_char) -> c_int = run;
}
