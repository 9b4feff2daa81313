//! What a path given to a call means here: outside the data directory, or which of its files.
//!
//! The usual spellings are told from their text. Any other that may name a guarded file is resolved (rule L123).

use std::ffi::{CStr, c_char, c_int};

use seam::{FileKind, Instance, PathText, classify, sys};

use crate::{process, raw};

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
    let place = as_spelled(instance, at, path);
    let is_certain = match place {
        Place::Inside(FileKind::Other) => is_plain(path),
        Place::Inside(_) => true,
        Place::Outside => false,
    };
    if is_certain {
        return place;
    }
    process::quietly(|| resolve(instance, at, path)).map_or(place, Place::Inside)
}

/// Whether the path has no empty part, `.` or `..` after its beginning.
fn is_plain(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').skip(1).all(|part| !matches!(part, b"" | b"." | b".."))
}

/// The guarded file that a path leads to, judged by the directory that the kernel finds for it.
fn resolve(instance: &Instance, at: c_int, path: &[u8]) -> Option<FileKind> {
    let name = path.rsplit(|byte| *byte == b'/').next()?;
    let kind_in = |directory: &[u8]| {
        let kind = classify(PathText::new().push(directory).push(name).as_bytes());
        (kind != FileKind::Other).then_some(kind)
    };
    // Most names are guarded in no directory.
    [&b""[..], b"global/", b"pg_wal/"].into_iter().find_map(kind_in)?;
    let (real, identity) = find_directory(at, path.strip_suffix(name)?)?;
    // A guarded file lies at most three levels below the data directory or the tablespaces.
    let real = real.as_bytes();
    let slashes = real.iter().enumerate().rev().filter(|(_, byte)| **byte == b'/');
    let ends = slashes.take(4).filter_map(|(slash, _)| real.get(slash + 1..));
    ends.flat_map(|end| [(&b""[..], end), (b"pg_tblspc/", end)]).find_map(|(start, end)| {
        let kind = kind_in(PathText::new().push(start).push(end).as_bytes())?;
        let mut usual = instance.pgdata();
        let usual = usual.push(b"/").push(start).push(end).as_c_str()?;
        (sys::identity(usual) == Ok(identity)).then_some(kind)
    })
}

/// The real path of a directory that is empty or ends with a slash, in the same form, and its identity.
fn find_directory(at: c_int, directory: &[u8]) -> Option<(PathText, (u64, u64))> {
    let (mut given, mut link, mut real) = (PathText::new(), PathText::new(), PathText::new());
    let given = given.push(directory).push(b".").as_c_str()?;
    // SAFETY: a terminated path.
    let fd = unsafe { raw::openat(at, given.as_ptr(), libc::O_PATH | libc::O_CLOEXEC, 0) };
    link.push(b"/proc/self/fd/").push_number(u64::try_from(fd).ok()?);
    let link = link.as_c_str().unwrap_or_default();
    let mut text = [0_u8; PathText::CAPACITY];
    // SAFETY: a terminated path, and a buffer of that length.
    let length = unsafe {
        libc::syscall(libc::SYS_readlinkat, at, link.as_ptr(), text.as_mut_ptr(), text.len())
    };
    let identity = sys::identity(link);
    sys::close(fd);
    real.push(text.get(..usize::try_from(length).ok()?)?).push(b"/");
    Some((real, identity.ok()?))
}

fn as_spelled(instance: &Instance, at: c_int, path: &[u8]) -> Place {
    if path.first() == Some(&b'/') {
        if let Some(rest) = below(&instance.pgdata(), path) {
            return Place::Inside(classify(rest));
        }
        // Where links lead: a base backup reads them and goes there by itself.
        let Some(rest) = below(&instance.tablespaces(), path) else { return Place::Outside };
        let mut linked = PathText::new();
        linked.push(b"pg_tblspc/").push(rest);
        return Place::Inside(classify(linked.as_bytes()));
    }
    if at != libc::AT_FDCWD || !process::in_pgdata() || path.is_empty() || path.starts_with(b"..") {
        return Place::Outside;
    }
    Place::Inside(classify(path))
}
