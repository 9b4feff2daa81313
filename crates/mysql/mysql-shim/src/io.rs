//! The exported calls that take descriptors.

use std::ffi::{c_int, c_void};
use std::slice;
use std::sync::atomic::Ordering::Relaxed;

use innodb::page::{self, PAGE_BYTES};
use interpose::{export, raw};
use ipc::sys;
use libc::{off_t, size_t, ssize_t, syscall};
use mysql_seam::Event;

use crate::descriptors::{self, Content, Kind};
use crate::sessions::phase::{self, Phase};
use crate::sessions::{notes, refusals};
use crate::shim::Shim;
use crate::support::{Outcome, fatal, is_full, lock, outcome, to_c, write_at};

/// A larger write becomes several events, which bounds the daemon's buffer.
const EVENT_BYTES_MAX: usize = 1 << 20;

unsafe fn pread_any(fd: c_int, into: *mut u8, length: size_t, at: off_t) -> ssize_t {
    // SAFETY: the caller's promise about `into`.
    to_c(unsafe {
        match descriptors::get(fd) {
            Some((shim, Kind::Space(space))) if length > 0 && at >= 0 => {
                let into = slice::from_raw_parts_mut(into, length);
                shim.cache.read(fd, &space, into, at.cast_unsigned())
            }
            _ => outcome(raw::pread(fd, into, length, at)),
        }
    })
}

unsafe fn pwrite_any(fd: c_int, from: *mut u8, length: size_t, at: off_t) -> ssize_t {
    let offset = at.cast_unsigned();
    // SAFETY: the caller's promise about `from`; only InnoDB's log writer writes to the log.
    to_c(unsafe {
        match descriptors::get(fd).filter(|_| length > 0 && at >= 0) {
            Some((shim, Kind::Log)) => {
                if !shim.setup.is_replica {
                    lock(&shim.log).write(&shim.stream, from, length, offset);
                }
                Ok(length as i64)
            }
            Some((shim, Kind::Space(space))) => {
                let pages = slice::from_raw_parts(from, length);
                // A short page is compressed.
                let lsn = pages.chunks_exact(PAGE_BYTES).map(page::lsn).max();
                shim.stream.sync_redo(lsn.unwrap_or(u64::MAX));
                shim.cache.write(fd, &space, pages, offset)
            }
            Some((shim, Kind::Carried(_))) => shim
                .cache
                .with_room(|| carry(shim, fd, slice::from_raw_parts(from, length), Some(offset))),
            _ => with_room(fd, || outcome(raw::pwrite(fd, from, length, at))),
        }
    })
}

unsafe fn write_any(fd: c_int, from: *const u8, length: size_t) -> ssize_t {
    // SAFETY: the caller's promise about `from`.
    to_c(unsafe {
        let write = || outcome(raw::write(fd, from, length));
        match descriptors::get(fd).filter(|_| length > 0) {
            Some((shim, Kind::Carried(_))) => {
                shim.cache.with_room(|| carry(shim, fd, slice::from_raw_parts(from, length), None))
            }
            // TLS libraries use `write` instead of `send`.
            Some((shim, Kind::Client(_))) => {
                crate::clients::hold_reply(shim, fd);
                write()
            }
            Some((_, Kind::Log | Kind::Space(_))) => Err(libc::EPERM),
            _ => with_room(fd, write),
        }
    })
}

/// Gives a call on a file that is not the volume's, such as a temporary one, the cache's space if it needs it. Not on
/// the standard streams, which signal handlers write to.
fn with_room(fd: c_int, mut call: impl FnMut() -> Outcome) -> Outcome {
    match (call(), crate::shim::get()) {
        (Err(errno), Some(shim)) if is_full(errno) && fd > 2 => shim.cache.with_room(call),
        (result, _) => result,
    }
}

/// Writes to a carried file, at `offset` or else at its position.
fn carry(shim: &Shim, fd: c_int, bytes: &[u8], offset: Option<u64>) -> Outcome {
    refusals::check_write(fd, bytes)?;
    match descriptors::get(fd) {
        Some((_, Kind::Carried(Content::Binlog))) => notes::before_binlog(),
        Some((_, Kind::Carried(Content::OtherLog))) => notes::on_other_log(shim),
        _ => {}
    }
    let mut sender = shim.stream.sender();
    let (length, start) = match offset {
        Some(at) => (write_at(fd, bytes, at)? as usize, at),
        None => {
            let length = sys::write(fd, bytes)?;
            let end = outcome(raw::lseek(fd, 0, libc::SEEK_CUR))
                .unwrap_or_else(|_| fatal("a file has no position"));
            (length, end.cast_unsigned() - length as u64)
        }
    };
    let offsets = (start..).step_by(EVENT_BYTES_MAX);
    for (bytes, at) in bytes[..length].chunks(EVENT_BYTES_MAX).zip(offsets) {
        sender.send(Event::Write { handle: fd as u64, at, bytes });
    }
    Ok(length as i64)
}

fn sync_all(fd: c_int) -> c_int {
    sync(fd, raw::fsync)
}

fn sync_data(fd: c_int) -> c_int {
    sync(fd, raw::fdatasync)
}

/// In the data directory a sync waits for the write quorum instead of the disk (rule M1).
fn sync(fd: c_int, local: fn(c_int) -> c_int) -> c_int {
    match descriptors::get(fd) {
        Some((shim, Kind::Log)) if phase::get() == Phase::Committing => {
            shim.stream.sync_with_binlog()
        }
        Some((shim, Kind::Log | Kind::Carried(_) | Kind::Local)) => shim.stream.sync(),
        Some((_, Kind::Space(_))) => {}
        Some((_, Kind::Client(_) | Kind::Listener)) | None => return local(fd),
    }
    0
}

fn truncate(fd: c_int, length: off_t) -> c_int {
    to_c(resize(fd, length.cast_unsigned()))
}

fn resize(fd: c_int, length: u64) -> Outcome {
    let resize = || sys::resize(fd, length).map(|()| 0);
    match descriptors::get(fd) {
        Some((shim, Kind::Carried(_))) => {
            let mut sender = shim.stream.sender();
            resize().inspect(|_| sender.send(Event::Resize(fd as u64, length)))
        }
        // The system tablespace holds undo, which deleting rows needs.
        Some((shim, Kind::Space(space)))
            if space.id != Some(0) && shim.board.is_full.load(Relaxed) =>
        {
            Err(libc::ENOSPC)
        }
        Some((shim, Kind::Space(space))) => {
            resize().inspect(|_| shim.cache.forget_overflow_beyond(&space, length))
        }
        Some((_, Kind::Log)) => Err(libc::EPERM),
        _ => resize(),
    }
}

/// Files of the volume grow without taking local space, and only the cache punches holes into them.
fn allocate(fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int {
    let end = at.cast_unsigned().saturating_add(length.cast_unsigned());
    to_c(match descriptors::get(fd) {
        Some((_, Kind::Space(_) | Kind::Carried(_) | Kind::Log)) if mode == 0 => {
            sys::file_bytes(fd).and_then(|now| if now < end { resize(fd, end) } else { Ok(0) })
        }
        Some((_, Kind::Space(_))) => Ok(0),
        Some((_, Kind::Carried(_) | Kind::Log)) => Err(libc::EOPNOTSUPP),
        _ => with_room(fd, || outcome(raw::fallocate(fd, mode, at, length))),
    })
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
    let is_refused = match descriptors::get(fd) {
        Some((_, Kind::Log | Kind::Space(_))) => true,
        Some((_, Kind::Carried(_))) => access & libc::PROT_WRITE != 0,
        _ => false,
    };
    if is_refused {
        sys::set_errno(libc::ENODEV);
        return libc::MAP_FAILED;
    }
    // SAFETY: the caller's promises are passed on.
    let start = unsafe { syscall(libc::SYS_mmap, address, length, access, flags, fd, at) };
    std::ptr::with_exposed_provenance_mut(start as usize)
}

export! {
    fn pread64 (fd: c_int, into: *mut u8, length: size_t, at: off_t) -> ssize_t = pread_any;
    fn pwrite64 (fd: c_int, from: *mut u8, length: size_t, at: off_t) -> ssize_t = pwrite_any;
    fn write (fd: c_int, from: *const u8, length: size_t) -> ssize_t = write_any;
    fn fsync (fd: c_int) -> c_int = sync_all;
    fn fdatasync (fd: c_int) -> c_int = sync_data;
    fn ftruncate64 (fd: c_int, length: off_t) -> c_int = truncate;
    fn fallocate64 (fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int = allocate;
    fn mmap64 (address: *mut c_void, length: size_t, access: c_int, flags: c_int, fd: c_int, at: off_t) -> *mut c_void = map;
}
