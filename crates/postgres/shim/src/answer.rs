//! What a server says to its clients: nothing while another one may write the volume (rule L12). PostgreSQL sends
//! all its answers by `send`, encrypted ones too.

use std::ffi::{c_int, c_void};

use interpose::export;
use libc::{size_t, ssize_t};
use seam::{Board, sys};

use crate::routed::{handoff, port};
use crate::{process, raw};

/// How often one who waits looks again.
const LOOK_MILLISECONDS: u32 = 20;

/// A connection on which nothing can be sent now says so, and its process goes on to hear signals. One that would
/// wait in the kernel waits here.
unsafe fn send_confirmed(fd: c_int, from: *const c_void, bytes: size_t, flags: c_int) -> ssize_t {
    if crate::slots::require_saved().is_err() {
        return refuse(libc::EPIPE);
    }
    if let Some(board) = board().filter(|_| says_something(bytes)) {
        // A connection that is refused has read nothing, and no signal ends its process: a shutdown would wait for it.
        while !board.may_answer() && !port::is_dead_end() {
            if board.is_fenced() || is_quitting() {
                return refuse(libc::EPIPE); // there is no later
            }
            process::quietly(|| sys::sleep(LOOK_MILLISECONDS));
            if flags & libc::MSG_DONTWAIT != 0 || !waits(fd) {
                return refuse(libc::EAGAIN);
            }
        }
    }
    // SAFETY: the caller's promise about `from`.
    let send = || unsafe { raw::send(fd, from, bytes, flags) };
    if !handoff::is_client(fd) || from.is_null() {
        return send();
    }
    // SAFETY: the same promise.
    handoff::send(unsafe { std::slice::from_raw_parts(from.cast(), bytes) }, send)
}

fn board() -> Option<&'static Board> {
    process::instance()?;
    process::quietly(|| process::board().ok())
}

/// One byte is the answer to whether TLS is spoken, which PostgreSQL does not try to give twice.
fn says_something(bytes: size_t) -> bool {
    bytes > 1
}

/// Whether this is the last warning of a backend that has got SIGQUIT. Only its handler blocks that signal.
fn is_quitting() -> bool {
    let mut blocked = 0_u64;
    let none = std::ptr::null::<u64>();
    // SAFETY: the kernel writes one signal set of the given size, and changes nothing.
    unsafe {
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_BLOCK,
            none,
            &raw mut blocked,
            size_of::<u64>(),
        )
    };
    blocked & (1 << (libc::SIGQUIT - 1)) != 0
}

fn waits(fd: c_int) -> bool {
    // SAFETY: the command takes no argument.
    let flags = unsafe { raw::fcntl(fd, libc::F_GETFL, 0) };
    flags >= 0 && flags & libc::O_NONBLOCK == 0
}

fn refuse(errno: i32) -> ssize_t {
    sys::set_errno(errno);
    -1
}

export! {
    fn send (fd: c_int, from: *const c_void, bytes: size_t, flags: c_int) -> ssize_t = send_confirmed;
}
