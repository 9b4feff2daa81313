//! What a path given to a call means here: outside the data directory, or which of its files.

use std::ffi::{CStr, c_char, c_int};

use seam::{FileKind, PathText};

use crate::process;

/// What a path means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// None of the instance's: the call passes through.
    Outside,
    /// Below it, or in a tablespace.
    Inside(FileKind),
}

/// The rest of a path that is a directory's, or below it.
fn below<'a>(directory: &PathText, path: &'a [u8]) -> Option<&'a [u8]> {
    match path.strip_prefix(directory.as_bytes())? {
        [] => Some(&[]),
        [b'/', rest @ ..] => Some(rest),
        _ => None,
    }
}

/// Says what a path means to this process.
pub unsafe fn of(at: c_int, path: *const c_char) -> Place {
    let Some(instance) = process::instance() else { return Place::Outside };
    if path.is_null() {
        return Place::Outside;
    }
    // SAFETY: not null, and by the call's contract a terminated string.
    let path = unsafe { CStr::from_ptr(path) }.to_bytes();
    if path.first() == Some(&b'/') {
        if let Some(rest) = below(&instance.pgdata(), path) {
            return Place::Inside(seam::classify(rest));
        }
        // Where links lead: a base backup reads them and goes there by itself.
        let Some(rest) = below(&instance.tablespaces(), path) else { return Place::Outside };
        let mut linked = PathText::new();
        linked.push(b"pg_tblspc/").push(rest);
        return Place::Inside(seam::classify(linked.as_bytes()));
    }
    if at != libc::AT_FDCWD || !process::in_pgdata() || path.is_empty() || path.starts_with(b"..") {
        return Place::Outside;
    }
    Place::Inside(seam::classify(path))
}
