//! Lends a replica's client to the daemon, if that forwards writes (rule L60).
//!
//! ```text
//! backend → daemon    the client's socket, then its address
//! daemon → backend    a socket that takes the client's place
//! backend → daemon    after successful authentication, the role's stored password; then the end
//! ```
//!
//! PostgreSQL keeps both addresses of the original connection, so `pg_hba.conf` and the logs see the client.

use std::ffi::{CStr, c_char, c_int};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};

use pgwire::routed::{FORWARDING_SOCKET, encode_address};
use seam::{Mode, descriptor, socket, sys};

use super::{STEP_SECONDS, handoff, leave, wait_readable};
use crate::worker::{Address, Port};
use crate::{process, raw, symbols};

const NONE: c_int = -1;

/// The connection to the daemon, until authentication.
static DAEMON: AtomicI32 = AtomicI32::new(NONE);
static IS_DIVERTED: AtomicBool = AtomicBool::new(false);

/// Whether this backend talks to the daemon, not to a client.
pub fn is_diverted() -> bool {
    IS_DIVERTED.load(SeqCst)
}

/// Does nothing on a writer, or if the daemon does not listen.
pub(super) fn divert(port: &Port) {
    let fd = port.socket;
    let is_replica = process::board().is_ok_and(|board| board.mode() == Mode::Follow);
    let Some(instance) = process::instance().filter(|_| is_replica) else { return };
    let mut path = instance.shm();
    let Ok(daemon) = socket::connect_to(path.push(FORWARDING_SOCKET)) else { return };
    handoff::seal();
    let is_lent = descriptor::send(daemon, fd).is_ok()
        && socket::send(daemon, &encode_address(client_address(&port.remote)), true).is_ok()
        && wait_readable(daemon, STEP_SECONDS);
    let proxy = is_lent.then(|| descriptor::receive(daemon).ok()).flatten();
    let Some(proxy) = proxy.filter(|proxy| raw::dup3(*proxy, fd, 0) >= 0) else { leave(fd) };
    sys::close(proxy);
    DAEMON.store(daemon, SeqCst);
    IS_DIVERTED.store(true, SeqCst);
}

fn client_address(remote: &Address) -> SocketAddr {
    let storage = &raw const remote.address;
    // SAFETY: a TCP connection has one of these two kinds of address, and the storage is aligned for both.
    unsafe {
        if c_int::from(remote.address.ss_family) == libc::AF_INET {
            let address = storage.cast::<libc::sockaddr_in>().read();
            let ip = Ipv4Addr::from_bits(u32::from_be(address.sin_addr.s_addr));
            return SocketAddr::new(ip.into(), u16::from_be(address.sin_port));
        }
        let address = storage.cast::<libc::sockaddr_in6>().read();
        SocketAddr::new(address.sin6_addr.s6_addr.into(), u16::from_be(address.sin6_port))
    }
}

/// Gives the daemon what it needs to derive the client's SCRAM key, so that it holds no SQL session for that.
///
/// # Safety
/// Inside the transaction that authenticates; `user` is a terminated string.
pub unsafe fn send_verifier(user: *const c_char, is_authenticated: bool) {
    type Lookup = unsafe extern "C" fn(*const c_char, *mut *const c_char) -> *const c_char;
    let daemon = DAEMON.swap(NONE, SeqCst);
    if daemon == NONE {
        return;
    }
    // SAFETY: the function's signature in every supported version. It returns null or a terminated string.
    unsafe {
        let lookup = symbols::function::<Lookup>(c"get_role_password").filter(|_| is_authenticated);
        let mut detail = std::ptr::null();
        let stored = lookup.map(|lookup| lookup(user, &raw mut detail));
        if let Some(stored) = stored.filter(|stored| !stored.is_null()) {
            // Without it the session can still read.
            let _sent = socket::send(daemon, CStr::from_ptr(stored).to_bytes(), false);
        }
    }
    sys::close(daemon);
}
