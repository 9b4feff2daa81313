//! System calls that bypass this library's own exports, and small helpers.

use std::ffi::c_int;
use std::sync::{Mutex, MutexGuard, PoisonError};

use libc::syscall;
use seam::sys::{check, set_errno};

/// A result, or an errno.
pub type Outcome<T = i64> = Result<T, c_int>;

/// An outcome as a C function returns it.
pub fn to_c<T: TryFrom<i64> + From<i8>>(outcome: Outcome) -> T {
    let result = outcome.and_then(|value| T::try_from(value).map_err(|_| libc::EOVERFLOW));
    result.unwrap_or_else(|errno| {
        set_errno(errno);
        T::from(-1)
    })
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Ends the server at once. The daemon then opens the volume again, or another instance does.
pub fn fatal(why: &str) -> ! {
    seam::sys::write(2, format!("sixfold: stopping the server: {why}\n").as_bytes()).ok();
    // SAFETY: ends the process.
    unsafe { libc::_exit(70) }
}

pub fn pread(fd: c_int, into: &mut [u8], at: u64) -> Outcome {
    // SAFETY: the slice is valid for writing.
    check(unsafe { syscall(libc::SYS_pread64, fd, into.as_mut_ptr(), into.len(), at) })
}

pub fn pwrite(fd: c_int, from: &[u8], at: u64) -> Outcome {
    // SAFETY: the slice is valid for reading.
    check(unsafe { syscall(libc::SYS_pwrite64, fd, from.as_ptr(), from.len(), at) })
}

pub fn position(fd: c_int) -> Outcome {
    // SAFETY: no memory is involved.
    check(unsafe { syscall(libc::SYS_lseek, fd, 0i64, libc::SEEK_CUR) })
}

pub fn fallocate(fd: c_int, mode: c_int, at: u64, bytes: u64) -> Outcome {
    // SAFETY: no memory is involved.
    check(unsafe { syscall(libc::SYS_fallocate, fd, mode, at, bytes) })
}
