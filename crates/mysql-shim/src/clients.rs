//! Clients' sockets: replies wait for the lease and for the thread's own file operations (rules M2, M5), and no
//! client is accepted before the settings that durability rests on are read-only (rule M4).

use std::ffi::{c_char, c_int, c_void};
use std::sync::Once;

use libc::{size_t, ssize_t, syscall};
use seam::sys::check;

use crate::descriptors::{self, Kind};
use crate::raw::{fatal, to_c};
use crate::shim::{self, Shim};

/// The server's function that finds a system variable by name.
type FindVariable = unsafe extern "C" fn(*const c_char, size_t) -> *mut u8;
const FIND_VARIABLE: &std::ffi::CStr = c"_Z19intern_find_sys_varPKcm";
/// Where a system variable has its flags in MariaDB 10.11, and the flag that makes `SET` refuse it.
const FLAGS_AT: usize = 0xb0;
const READ_ONLY: c_int = 0x400;

pub fn hold_reply(shim: &Shim) {
    shim.stream.sync_own();
    shim.board.wait_for_lease();
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(fd: c_int, from: *const c_void, length: size_t, flags: c_int) -> ssize_t {
    if let Some(shim) = shim::get() {
        hold_reply(shim);
    }
    // SAFETY: the caller's promise about `from`; no address is given.
    to_c(check(unsafe { syscall(libc::SYS_sendto, fd, from, length, flags, 0usize, 0usize) }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    listener: c_int,
    address: *mut libc::sockaddr,
    length: *mut libc::socklen_t,
    flags: c_int,
) -> c_int {
    static LOCKED: Once = Once::new();
    if let Some(shim) = shim::get() {
        LOCKED.call_once(|| lock_variables(&shim.setup.locked));
    }
    // SAFETY: the caller's promise about `address` and `length`.
    let accepted = check(unsafe { syscall(libc::SYS_accept4, listener, address, length, flags) });
    to_c(accepted.inspect(|fd| descriptors::set(*fd as c_int, Some(Kind::Client))))
}

/// The daemon tries to set each of these before it declares the server ready.
fn lock_variables(names: &[u8]) {
    // SAFETY: a terminated name.
    let find = unsafe { libc::dlsym(libc::RTLD_DEFAULT, FIND_VARIABLE.as_ptr()) };
    if find.is_null() {
        fatal("this build of MariaDB does not export its system variables");
    }
    // SAFETY: the mangled name fixes the signature.
    let find = unsafe { std::mem::transmute::<*mut c_void, FindVariable>(find) };
    let flags = |name: &[u8]| {
        // SAFETY: the name has this length. No session exists yet, so no plugin is being installed.
        let variable = unsafe { find(name.as_ptr().cast(), name.len()) };
        if variable.is_null() {
            fatal(&format!("the server has no variable {}", String::from_utf8_lossy(name)));
        }
        variable.wrapping_add(FLAGS_AT).cast::<c_int>()
    };
    // SAFETY: a variable is larger than the offset. Nothing is written unless known variables confirm the layout.
    unsafe {
        let is_read_only = |name: &str| flags(name.as_bytes()).read() & READ_ONLY != 0;
        if !["datadir", "port", "innodb_page_size"].into_iter().all(is_read_only)
            || ["autocommit", "sql_mode", "innodb_io_capacity"].into_iter().any(is_read_only)
        {
            fatal("this build of MariaDB has an unknown layout of system variables");
        }
        for name in names.split(|byte| *byte == b',') {
            *flags(name) |= READ_ONLY;
        }
    }
}
