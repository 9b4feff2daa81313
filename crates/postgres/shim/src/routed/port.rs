//! Finds a new backend's connection, and whether the postmaster has admitted it, in every version.

use std::ffi::{c_int, c_void};
use std::mem::offset_of;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering::SeqCst};

use interpose::export;
use libc::{sockaddr, socklen_t};

use crate::symbols;
use crate::version::{self, Admission};
use crate::worker::Port;

/// `CAC_OK`.
const ADMITTED: c_int = 0;
/// `CAC_STARTUP` to `CAC_NOTCONSISTENT`: PostgreSQL would answer 57P03.
const NOT_NOW: std::ops::RangeInclusive<c_int> = 1..=4;

/// The server's variables `MyProcPort`, `MyClientSocket`, `MyPMChildSlot` and `IsUnderPostmaster`.
static PORT: AtomicPtr<*mut Port> = AtomicPtr::new(null_mut());
static SOCKET: AtomicPtr<*const c_int> = AtomicPtr::new(null_mut());
static SLOT: AtomicPtr<c_int> = AtomicPtr::new(null_mut());
static IS_CHILD: AtomicPtr<bool> = AtomicPtr::new(null_mut());
/// The connection that `pq_init` is setting up.
static UNFINISHED: AtomicPtr<Port> = AtomicPtr::new(null_mut());

/// Finds the server's variables; other programs have none.
pub fn load() {
    let find = |name| -> *mut c_void { symbols::address(name).unwrap_or_default() };
    PORT.store(find(c"MyProcPort").cast(), SeqCst);
    SLOT.store(find(c"MyPMChildSlot").cast(), SeqCst);
    if version::abi().sets_port_late {
        SOCKET.store(find(c"MyClientSocket").cast(), SeqCst);
    }
    if version::abi().admission == Admission::ByInheritedSlot {
        IS_CHILD.store(find(c"IsUnderPostmaster").cast(), SeqCst);
    }
}

/// This backend's connection, or null.
pub(super) fn current() -> *mut Port {
    // SAFETY: null, or a variable of the program.
    let finished = unsafe { PORT.load(SeqCst).as_ref() }.copied();
    finished.filter(|port| !port.is_null()).unwrap_or(UNFINISHED.load(SeqCst))
}

/// Whether PostgreSQL is going to refuse this connection because it is starting, stopping or recovering.
pub(super) fn is_refused(port: *const Port) -> bool {
    is_refused_for(port, |reason| NOT_NOW.contains(&reason))
}

/// Whether this process exists only to refuse its connection, for any reason. It has no access to the data.
pub fn is_dead_end() -> bool {
    let port = current();
    !port.is_null() && is_refused_for(port, |reason| reason != ADMITTED)
}

/// Only PostgreSQL 15 and 16 let the reason be seen.
fn is_refused_for(port: *const Port, counts: impl Fn(c_int) -> bool) -> bool {
    // SAFETY: the offset lies in this version's `Port`; the slot is null or a variable of the program.
    unsafe {
        match version::abi().admission {
            Admission::InPort(at) => counts(port.byte_add(at).cast::<c_int>().read()),
            Admission::BySlot | Admission::ByInheritedSlot => {
                SLOT.load(SeqCst).as_ref() == Some(&0)
            }
        }
    }
}

/// Runs in the parent after a fork. The postmaster sets the slot only for the child to inherit.
pub extern "C" fn forked_child() {
    // SAFETY: null, or variables of the program, which has one thread.
    unsafe {
        if IS_CHILD.load(SeqCst).as_ref() == Some(&false)
            && let Some(slot) = SLOT.load(SeqCst).as_mut()
        {
            *slot = 0;
        }
    }
}

/// The first such call for the client's socket is `pq_init`'s, which passes a field of the new `Port`.
unsafe fn socket_name(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
    // SAFETY: `MyClientSocket` is null or points to a struct that starts with the descriptor.
    let client = unsafe { SOCKET.load(SeqCst).as_ref().and_then(|socket| socket.as_ref()) };
    if client == Some(&fd) && current().is_null() {
        UNFINISHED.store(address.wrapping_byte_sub(offset_of!(Port, local)).cast(), SeqCst);
    }
    // SAFETY: the C caller's promises about its arguments.
    let result = unsafe { libc::syscall(libc::SYS_getsockname, fd, address, length) };
    c_int::try_from(result).unwrap_or(-1)
}

export! {
    fn getsockname (fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int = socket_name;
}
