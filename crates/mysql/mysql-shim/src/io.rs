//! The exported calls that take descriptors.

use std::ffi::{c_int, c_void};
use std::slice;

use interpose::{export, raw};
use ipc::sys;
use libc::{off_t, size_t, ssize_t, syscall};
use mysql_seam::Event;

use crate::checked::Opened;
use crate::descriptors::{self, Content, Kind};
use crate::sessions::{notes, refusals};
use crate::shim::Shim;
use crate::support::{Outcome, is_full, lock, outcome, to_c};
use crate::{drain, pages};

/// A larger write becomes several events, which bounds the daemon's buffer.
const EVENT_BYTES_MAX: usize = 1 << 20;

unsafe fn pread_any(fd: c_int, into: *mut u8, length: size_t, at: off_t) -> ssize_t {
    let offset = at.cast_unsigned();
    // SAFETY: the caller's promise about `into`.
    to_c(unsafe {
        let buffer = || slice::from_raw_parts_mut(into, length);
        match descriptors::get(fd).filter(|_| length > 0 && at >= 0) {
            Some((shim, Kind::Space(space))) => {
                Ok(shim.cache.read(fd, &space, buffer(), offset) as i64)
            }
            Some((shim, Kind::Carried(_, opened) | Kind::Checked(opened))) => {
                Ok(opened.file.read(shim, fd, buffer(), offset) as i64)
            }
            Some((shim, Kind::Log | Kind::LogSegment)) => {
                Ok(read_log(shim, buffer(), offset) as i64)
            }
            _ => outcome(raw::pread(fd, into, length, at)),
        }
    })
}

/// What a fortified build calls when it knows the size of the buffer.
unsafe fn pread_checked(
    fd: c_int,
    into: *mut u8,
    length: size_t,
    at: off_t,
    room: size_t,
) -> ssize_t {
    assert!(length <= room, "a read is larger than its buffer");
    // SAFETY: the caller's promises are passed on.
    unsafe { pread_any(fd, into, length, at) }
}

/// The server reads only the log that it starts on, and that comes from memory.
fn read_log(shim: &Shim, into: &mut [u8], at: u64) -> usize {
    let length = shim.setup.log_bytes.saturating_sub(at).min(into.len() as u64) as usize;
    let start = shim.fresh_log.get(at as usize..).unwrap_or_default();
    let copied = start.len().min(length);
    into[..copied].copy_from_slice(&start[..copied]);
    into[copied..length].fill(0);
    length
}

unsafe fn read_any(fd: c_int, into: *mut u8, length: size_t) -> ssize_t {
    // SAFETY: the caller's promise about `into`.
    unsafe {
        match descriptors::get(fd) {
            Some((shim, Kind::Carried(_, opened) | Kind::Checked(opened))) if length > 0 => {
                return to_c(opened.read_on(shim, fd, slice::from_raw_parts_mut(into, length)));
            }
            // TLS libraries use `read` instead of `recv`.
            Some((shim, Kind::Client(_))) if shim.setup.is_replica => drain::on_read(fd),
            _ => {}
        }
        raw::read(fd, into, length)
    }
}

pub unsafe fn pwrite_any(fd: c_int, from: *mut u8, length: size_t, at: off_t) -> ssize_t {
    let offset = at.cast_unsigned();
    // SAFETY: the caller's promise about `from`; only InnoDB's log writer writes to the log.
    to_c(unsafe {
        match descriptors::get(fd).filter(|_| length > 0 && at >= 0) {
            Some((shim, Kind::Log | Kind::LogSegment)) => {
                if !shim.setup.is_replica {
                    lock(&shim.log).write(&shim.stream, from, length, offset);
                }
                Ok(length as i64)
            }
            Some((shim, Kind::Space(space))) => {
                pages::write(shim, fd, &space, slice::from_raw_parts(from, length), offset)
            }
            Some((shim, Kind::Carried(content, opened))) => shim.cache.with_room(|| {
                carry(shim, fd, content, &opened, slice::from_raw_parts(from, length), Some(offset))
            }),
            Some((shim, Kind::Checked(opened))) => shim.cache.with_room(|| {
                opened.write(shim, fd, slice::from_raw_parts(from, length), Some(offset), |_, _| {})
            }),
            _ => with_room(fd, || outcome(raw::pwrite(fd, from, length, at))),
        }
    })
}

pub unsafe fn write_any(fd: c_int, from: *const u8, length: size_t) -> ssize_t {
    // SAFETY: the caller's promise about `from`.
    to_c(unsafe {
        let write = || outcome(raw::write(fd, from, length));
        match descriptors::get(fd).filter(|_| length > 0) {
            Some((shim, Kind::Carried(content, opened))) => shim.cache.with_room(|| {
                carry(shim, fd, content, &opened, slice::from_raw_parts(from, length), None)
            }),
            Some((shim, Kind::Checked(opened))) => shim.cache.with_room(|| {
                opened.write(shim, fd, slice::from_raw_parts(from, length), None, |_, _| {})
            }),
            // TLS libraries use `write` instead of `send`.
            Some((shim, Kind::Client(_))) => {
                crate::clients::hold_reply(shim);
                write()
            }
            Some((_, Kind::Log | Kind::LogSegment | Kind::Space(_))) => Err(libc::EPERM),
            _ => with_room(fd, write),
        }
    })
}

/// Gives a call on a file that is not the volume's, such as a text log, the cache's space if it needs it. Not on
/// the standard streams, which signal handlers write to.
fn with_room(fd: c_int, mut call: impl FnMut() -> Outcome) -> Outcome {
    match (call(), crate::shim::get()) {
        (Err(errno), Some(shim)) if is_full(errno) && fd > 2 => shim.cache.with_room(call),
        (result, _) => result,
    }
}

/// Writes to a carried file, at `offset` or else at its position.
fn carry(
    shim: &Shim,
    fd: c_int,
    content: Content,
    opened: &Opened,
    bytes: &[u8],
    offset: Option<u64>,
) -> Outcome {
    refusals::check_write(fd, bytes)?;
    match content {
        Content::Binlog => notes::before_binlog(),
        Content::OtherLog => notes::on_other_log(shim),
        Content::Data => {}
    }
    opened.write(shim, fd, bytes, offset, |start, written| {
        let mut sender = shim.stream.sender();
        let offsets = (start..).step_by(EVENT_BYTES_MAX);
        for (bytes, at) in written.chunks(EVENT_BYTES_MAX).zip(offsets) {
            sender.send(Event::Write { handle: fd as u64, at, bytes });
        }
    })
}

fn sync_all(fd: c_int) -> c_int {
    sync(fd, raw::fsync)
}

fn sync_data(fd: c_int) -> c_int {
    sync(fd, raw::fdatasync)
}

/// In the data directory a sync waits for the write quorum instead of the disk (rule M1). A write that the disk loses
/// is noticed when it is read.
fn sync(fd: c_int, local: fn(c_int) -> c_int) -> c_int {
    match descriptors::get(fd) {
        Some((shim, Kind::Log | Kind::LogSegment)) if (shim.dialect.may_defer_sync)() => {
            shim.stream.sync_with_binlog()
        }
        Some((_, Kind::Checked(opened))) if opened.file.is_temporary => {}
        Some((
            shim,
            Kind::Log | Kind::LogSegment | Kind::Carried(..) | Kind::Checked(_) | Kind::Local,
        )) => {
            shim.stream.sync();
        }
        Some((_, Kind::Space(_))) => {}
        Some((_, Kind::Client(_) | Kind::Listener)) | None => return local(fd),
    }
    0
}

fn truncate(fd: c_int, length: off_t) -> c_int {
    to_c(u64::try_from(length).map_err(|_| libc::EINVAL).and_then(|length| resize(fd, length)))
}

fn resize(fd: c_int, length: u64) -> Outcome {
    let resize = || sys::resize(fd, length).map(|()| 0);
    match descriptors::get(fd) {
        Some((shim, Kind::Carried(_, opened))) => opened.file.resize(
            shim,
            fd,
            |_| length,
            || resize().inspect(|_| shim.stream.sender().send(Event::Resize(fd as u64, length))),
        ),
        Some((shim, Kind::Checked(opened))) => opened.file.resize(shim, fd, |_| length, resize),
        Some((shim, Kind::Space(space))) => {
            pages::check_growth(shim, &space)?;
            resize().inspect(|_| shim.cache.resize(&space, length))
        }
        Some((_, Kind::Log)) => Err(libc::EPERM),
        _ => resize(),
    }
}

/// Files of the volume grow without taking local space, and only the cache punches holes into them.
fn allocate(fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int {
    let end = at.cast_unsigned().saturating_add(length.cast_unsigned());
    let allocate = || outcome(raw::fallocate(fd, mode, at, length));
    let now = crate::lengths::of_descriptor(fd).unwrap_or(0);
    to_c(match descriptors::get(fd) {
        Some((shim, Kind::Checked(opened))) if mode == 0 => {
            shim.cache.with_room(|| opened.file.resize(shim, fd, |old| end.max(old), allocate))
        }
        Some((_, Kind::Space(_) | Kind::Carried(..) | Kind::Log)) if mode == 0 && now < end => {
            resize(fd, end)
        }
        Some((_, Kind::Carried(..) | Kind::Checked(_) | Kind::Log)) if mode != 0 => {
            Err(libc::EOPNOTSUPP)
        }
        Some((shim, Kind::Space(_))) if mode != 0 && !shim.dialect.compresses_pages => {
            Err(libc::EOPNOTSUPP)
        }
        Some((_, Kind::Space(_) | Kind::Carried(..) | Kind::Log)) => Ok(0),
        Some((_, Kind::LogSegment)) => sys::resize(fd, end).map(|()| 0),
        _ => with_room(fd, allocate),
    })
}

/// Returns an errno.
fn allocate_portably(fd: c_int, at: off_t, length: off_t) -> c_int {
    match descriptors::get(fd) {
        // SAFETY: no memory is involved. This library does not export that name.
        None => unsafe { libc::posix_fallocate(fd, at, length) },
        Some(_) if allocate(fd, 0, at, length) == 0 => 0,
        Some(_) => sys::errno(),
    }
}

/// Access through memory would bypass this library. The server falls back to ordinary calls.
unsafe fn map(
    address: *mut c_void,
    length: size_t,
    access: c_int,
    flags: c_int,
    fd: c_int,
    at: off_t,
) -> *mut c_void {
    let kind = descriptors::get(fd).map(|(_, kind)| kind);
    if matches!(
        kind,
        Some(Kind::Log | Kind::LogSegment | Kind::Space(_) | Kind::Carried(..) | Kind::Checked(_))
    ) {
        sys::set_errno(libc::ENODEV);
        return libc::MAP_FAILED;
    }
    // SAFETY: the caller's promises are passed on.
    let start = unsafe { syscall(libc::SYS_mmap, address, length, access, flags, fd, at) };
    std::ptr::with_exposed_provenance_mut(start as usize)
}

export! {
    fn pread64 (fd: c_int, into: *mut u8, length: size_t, at: off_t) -> ssize_t = pread_any;
    fn __pread64_chk (fd: c_int, into: *mut u8, length: size_t, at: off_t, room: size_t) -> ssize_t = pread_checked;
    fn posix_fallocate64 (fd: c_int, at: off_t, length: off_t) -> c_int = allocate_portably;
    fn pwrite64 (fd: c_int, from: *mut u8, length: size_t, at: off_t) -> ssize_t = pwrite_any;
    fn read (fd: c_int, into: *mut u8, length: size_t) -> ssize_t = read_any;
    fn write (fd: c_int, from: *const u8, length: size_t) -> ssize_t = write_any;
    fn fsync (fd: c_int) -> c_int = sync_all;
    fn fdatasync (fd: c_int) -> c_int = sync_data;
    fn ftruncate64 (fd: c_int, length: off_t) -> c_int = truncate;
    fn fallocate64 (fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int = allocate;
    fn mmap64 (address: *mut c_void, length: size_t, access: c_int, flags: c_int, fd: c_int, at: off_t) -> *mut c_void = map;
}
