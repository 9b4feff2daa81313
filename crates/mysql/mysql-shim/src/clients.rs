//! Clients' sockets: replies wait for the lease and for the thread's own file operations (rules M2, M5), and no
//! client is accepted before the refusals are in place (rule M4).

use std::ffi::{c_int, c_void};
use std::sync::Once;

use interpose::{export, raw};
use libc::{size_t, sockaddr, socklen_t, ssize_t, syscall};

use crate::descriptors::{self, Kind};
use crate::refusals;
use crate::shim::{self, Shim};
use crate::support::{outcome, to_c};

pub fn hold_reply(shim: &Shim) {
    shim.stream.sync_own();
    shim.board.wait_for_lease();
}

unsafe fn reply(fd: c_int, from: *const c_void, length: size_t, flags: c_int) -> ssize_t {
    if let Some(shim) = shim::get() {
        hold_reply(shim);
    }
    // SAFETY: the caller's promise about `from`.
    unsafe { raw::send(fd, from, length, flags) }
}

unsafe fn admit(fd: c_int, address: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int {
    static INSTALLED: Once = Once::new();
    if let Some(shim) = shim::get() {
        INSTALLED.call_once(|| refusals::install(&shim.setup.locked));
    }
    // SAFETY: the caller's promise about `address` and `length`.
    let accepted = outcome(unsafe { syscall(libc::SYS_accept4, fd, address, length, flags) });
    to_c(accepted.inspect(|fd| descriptors::set(*fd as c_int, Some(Kind::Client))))
}

export! {
    fn send (fd: c_int, from: *const c_void, length: size_t, flags: c_int) -> ssize_t = reply;
    fn accept4 (fd: c_int, address: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int = admit;
}
