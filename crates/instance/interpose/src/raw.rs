//! The interposed calls as the kernel offers them: the result and errno that libc would give.

#![expect(
    missing_docs,
    clippy::missing_safety_doc,
    reason = "each function has the meaning and the requirements of the system call of its name"
)]

use std::ffi::{c_char, c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering::SeqCst};

use libc::{iovec, mode_t, off_t, size_t, ssize_t, syscall};

#[inline]
fn int(result: i64) -> c_int {
    c_int::try_from(result).unwrap_or(-1)
}

#[inline]
fn size(result: i64) -> ssize_t {
    ssize_t::try_from(result).unwrap_or(-1)
}

#[inline]
pub unsafe fn openat(at: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // O_LARGEFILE is what 64-bit libc passes: nothing to add.
    // SAFETY: the caller's promise about `path`.
    int(unsafe { syscall(libc::SYS_openat, at, path, flags, mode) })
}

/// The C library's own `fopen`.
#[inline]
pub unsafe fn fopen(path: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let mut next = NEXT.load(SeqCst);
    if next.is_null() {
        // SAFETY: a terminated name; libraries after this one are looked through.
        next = unsafe { libc::dlsym(libc::RTLD_NEXT, c"fopen".as_ptr()) };
        NEXT.store(next, SeqCst);
    }
    if next.is_null() {
        ipc::sys::set_errno(libc::ENOSYS);
        return next.cast();
    }
    // SAFETY: the function of that name has this signature, and the caller's promises are passed on.
    unsafe {
        let next: unsafe extern "C" fn(*const c_char, *const c_char) -> *mut libc::FILE =
            std::mem::transmute(next);
        next(path, mode)
    }
}

#[inline]
pub fn close(fd: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_close, fd) })
}

#[inline]
pub fn dup(fd: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_dup, fd) })
}

#[inline]
pub fn dup3(fd: c_int, to: c_int, flags: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_dup3, fd, to, flags) })
}

#[inline]
pub unsafe fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int {
    // SAFETY: the caller's promise about `argument`.
    int(unsafe { syscall(libc::SYS_fcntl, fd, command, argument) })
}

#[inline]
pub unsafe fn read(fd: c_int, into: *mut u8, bytes: size_t) -> ssize_t {
    // SAFETY: the caller's promise about `into`.
    size(unsafe { syscall(libc::SYS_read, fd, into, bytes) })
}

#[inline]
pub unsafe fn write(fd: c_int, from: *const u8, bytes: size_t) -> ssize_t {
    // SAFETY: the caller's promise about `from`.
    size(unsafe { syscall(libc::SYS_write, fd, from, bytes) })
}

#[inline]
pub unsafe fn send(fd: c_int, from: *const c_void, bytes: size_t, flags: c_int) -> ssize_t {
    // SAFETY: the caller's promise about `from`; no address is given.
    size(unsafe { syscall(libc::SYS_sendto, fd, from, bytes, flags, 0usize, 0usize) })
}

#[doc(hidden)]
#[inline]
pub unsafe fn recv(fd: c_int, into: *mut c_void, bytes: size_t, flags: c_int) -> ssize_t {
    // SAFETY: the caller's promise about `into`; no address is asked for.
    size(unsafe { syscall(libc::SYS_recvfrom, fd, into, bytes, flags, 0usize, 0usize) })
}

#[inline]
pub unsafe fn pread(fd: c_int, into: *mut u8, bytes: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the caller's promise about `into`.
    size(unsafe { syscall(libc::SYS_pread64, fd, into, bytes, offset) })
}

#[inline]
pub unsafe fn pwrite(fd: c_int, from: *const u8, bytes: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the caller's promise about `from`.
    size(unsafe { syscall(libc::SYS_pwrite64, fd, from, bytes, offset) })
}

#[inline]
pub unsafe fn readv(fd: c_int, vector: *const iovec, count: c_int) -> ssize_t {
    // SAFETY: the caller's promise about `vector`.
    size(unsafe { syscall(libc::SYS_readv, fd, vector, count) })
}

#[inline]
pub unsafe fn writev(fd: c_int, vector: *const iovec, count: c_int) -> ssize_t {
    // SAFETY: the caller's promise about `vector`.
    size(unsafe { syscall(libc::SYS_writev, fd, vector, count) })
}

#[inline]
pub unsafe fn preadv2(
    fd: c_int,
    vector: *const iovec,
    count: c_int,
    offset: off_t,
    flags: c_int,
) -> ssize_t {
    // The kernel takes the offset in two halves; the upper one is unused on 64-bit machines.
    // SAFETY: the caller's promise about `vector`.
    size(unsafe { syscall(libc::SYS_preadv2, fd, vector, count, offset, 0usize, flags) })
}

#[inline]
pub unsafe fn pwritev2(
    fd: c_int,
    vector: *const iovec,
    count: c_int,
    offset: off_t,
    flags: c_int,
) -> ssize_t {
    // SAFETY: the caller's promise about `vector`.
    size(unsafe { syscall(libc::SYS_pwritev2, fd, vector, count, offset, 0usize, flags) })
}

#[inline]
pub fn lseek(fd: c_int, offset: off_t, whence: c_int) -> off_t {
    // SAFETY: no memory is involved.
    unsafe { syscall(libc::SYS_lseek, fd, offset, whence) }
}

#[inline]
pub fn ftruncate(fd: c_int, bytes: off_t) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_ftruncate, fd, bytes) })
}

#[inline]
pub unsafe fn truncate(path: *const c_char, bytes: off_t) -> c_int {
    // SAFETY: the caller's promise about `path`.
    int(unsafe { syscall(libc::SYS_truncate, path, bytes) })
}

#[inline]
pub fn fallocate(fd: c_int, mode: c_int, offset: off_t, bytes: off_t) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_fallocate, fd, mode, offset, bytes) })
}

#[inline]
pub fn fadvise(fd: c_int, offset: off_t, bytes: off_t, advice: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_fadvise64, fd, offset, bytes, advice) })
}

#[inline]
pub fn fsync(fd: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_fsync, fd) })
}

#[inline]
pub fn fdatasync(fd: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_fdatasync, fd) })
}

#[inline]
pub fn sync_file_range(fd: c_int, offset: off_t, bytes: off_t, flags: u32) -> c_int {
    // The libc crate lacks Arm's number.
    #[cfg(target_arch = "aarch64")]
    let number = 84;
    #[cfg(not(target_arch = "aarch64"))]
    let number = libc::SYS_sync_file_range;
    // SAFETY: no memory is involved.
    int(unsafe { syscall(number, fd, offset, bytes, flags) })
}

#[inline]
pub fn syncfs(fd: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_syncfs, fd) })
}

#[inline]
pub unsafe fn mkdirat(at: c_int, path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's promise about `path`.
    int(unsafe { syscall(libc::SYS_mkdirat, at, path, mode) })
}

#[inline]
pub unsafe fn symlinkat(target: *const c_char, at: c_int, link: *const c_char) -> c_int {
    // SAFETY: the caller's promises about `target` and `link`.
    int(unsafe { syscall(libc::SYS_symlinkat, target, at, link) })
}

#[inline]
pub unsafe fn fchmodat(at: c_int, path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's promise about `path`.
    int(unsafe { syscall(libc::SYS_fchmodat, at, path, mode) })
}

#[inline]
pub unsafe fn unlinkat(at: c_int, path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's promise about `path`.
    int(unsafe { syscall(libc::SYS_unlinkat, at, path, flags) })
}

#[inline]
pub unsafe fn renameat2(
    at: c_int,
    from: *const c_char,
    to_at: c_int,
    to: *const c_char,
    flags: u32,
) -> c_int {
    // SAFETY: the caller's promise about both paths.
    int(unsafe { syscall(libc::SYS_renameat2, at, from, to_at, to, flags) })
}

#[inline]
pub unsafe fn linkat(
    at: c_int,
    from: *const c_char,
    to_at: c_int,
    to: *const c_char,
    flags: c_int,
) -> c_int {
    // SAFETY: the caller's promise about both paths.
    int(unsafe { syscall(libc::SYS_linkat, at, from, to_at, to, flags) })
}

#[inline]
pub unsafe fn chdir(path: *const c_char) -> c_int {
    // SAFETY: the caller's promise about `path`.
    int(unsafe { syscall(libc::SYS_chdir, path) })
}

#[inline]
pub fn fchdir(fd: c_int) -> c_int {
    // SAFETY: no memory is involved.
    int(unsafe { syscall(libc::SYS_fchdir, fd) })
}

#[inline]
pub unsafe fn copy_file_range(
    from: c_int,
    from_offset: *mut off_t,
    to: c_int,
    to_offset: *mut off_t,
    bytes: size_t,
    flags: u32,
) -> ssize_t {
    // SAFETY: the caller's promise about both offsets.
    size(unsafe {
        syscall(libc::SYS_copy_file_range, from, from_offset, to, to_offset, bytes, flags)
    })
}
