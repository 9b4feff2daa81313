//! Sockets. Replies wait for the lease and for the thread's own file operations (rules M2, M5). A replica's server gets
//! its clients from the daemon, which owns the port (rule M13).

use std::ffi::{c_int, c_void};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Once};

use interpose::{export, raw};
use libc::{size_t, sockaddr, sockaddr_in, socklen_t, ssize_t, syscall};

use crate::descriptors::{self, Client, Kind};
use crate::shim::{self, Shim};
use crate::support::{Outcome, outcome, to_c};
use crate::{drain, handoff};

pub fn hold_reply(shim: &Shim) {
    shim.stream.sync_own((shim.dialect.relies_on_deferred_sync)());
    shim.board.wait_for_lease();
    (shim.dialect.before_reply)(shim);
}

unsafe fn reply(fd: c_int, from: *const c_void, length: size_t, flags: c_int) -> ssize_t {
    if let Some(shim) = shim::get() {
        hold_reply(shim);
    }
    // SAFETY: the caller's promise about `from`.
    unsafe { raw::send(fd, from, length, flags) }
}

unsafe fn receive(fd: c_int, into: *mut c_void, length: size_t, flags: c_int) -> ssize_t {
    if let Some((shim, Kind::Client(client))) = descriptors::get(fd) {
        if !client.has_spoken.load(Relaxed) {
            (shim.dialect.before_login)();
            if let Err(errno) = handoff::before_login(fd, &client, flags) {
                return to_c(Err(errno));
            }
        }
        if shim.setup.is_replica {
            drain::on_read(fd);
        }
    }
    // SAFETY: the caller's promise about `into`.
    unsafe { raw::recv(fd, into, length, flags) }
}

unsafe fn bind_any(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    static INSTALLED: Once = Once::new();
    // SAFETY: the caller's promise about `address`. Both IP families have the port at one place.
    unsafe {
        let is_ip = !address.is_null()
            && matches!((*address).sa_family.into(), libc::AF_INET | libc::AF_INET6);
        if let Some(shim) = shim::get().filter(|_| is_ip) {
            if u16::from_be((*address.cast::<sockaddr_in>()).sin_port) == shim.port {
                INSTALLED.call_once(|| (shim.dialect.install)(shim));
                if let Some(clients) = shim.clients {
                    return to_c(replace_listener(fd, clients));
                }
            } else if shim.setup.is_replica {
                // A server that drains still listens on `extra_port`.
                libc::setsockopt(
                    fd,
                    libc::SOL_SOCKET,
                    libc::SO_REUSEPORT,
                    std::ptr::from_ref(&1).cast(),
                    4,
                );
            }
        } else if let Some(shim) = shim::get().filter(|_| INSTALLED.is_completed()) {
            // The Unix socket comes last.
            shim.board.has_recovered.store(true, SeqCst);
        }
        syscall(libc::SYS_bind, fd, address, length) as c_int
    }
}

/// The server polls a socket for each of its addresses. The first gets all clients.
fn replace_listener(fd: c_int, clients: c_int) -> Outcome {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    // SAFETY: no memory is involved.
    let idle = || unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    outcome(raw::dup3(
        if IS_TAKEN.swap(true, SeqCst) { idle() } else { clients },
        fd,
        libc::O_CLOEXEC,
    ))?;
    descriptors::set(fd, Some(Kind::Listener));
    Ok(0)
}

fn is_replaced(fd: c_int) -> bool {
    matches!(descriptors::get(fd), Some((_, Kind::Listener)))
}

fn listen_any(fd: c_int, backlog: c_int) -> c_int {
    if is_replaced(fd) {
        return 0;
    }
    // SAFETY: no memory is involved.
    unsafe { syscall(libc::SYS_listen, fd, backlog) as c_int }
}

unsafe fn admit(fd: c_int, address: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int {
    // SAFETY: the caller's promise about `address` and `length`.
    let accepted = unsafe {
        if is_replaced(fd) {
            let client = ipc::descriptor::receive(fd);
            client.inspect(|client| _ = libc::getpeername(*client, address, length)).map(i64::from)
        } else {
            outcome(syscall(libc::SYS_accept4, fd, address, length, flags))
        }
    };
    if let (Ok(client), Some(shim)) = (accepted, shim::get()) {
        let state = Client { idle_since: ipc::sys::uptime().into(), ..Client::default() };
        descriptors::set(client as c_int, Some(Kind::Client(Arc::new(state))));
        shim.board.clients.fetch_add(1, SeqCst);
    }
    to_c(accepted)
}

unsafe fn admit_plainly(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { admit(fd, address, length, 0) }
}

export! {
    fn accept (fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int = admit_plainly;
    fn send (fd: c_int, from: *const c_void, length: size_t, flags: c_int) -> ssize_t = reply;
    fn recv (fd: c_int, into: *mut c_void, length: size_t, flags: c_int) -> ssize_t = receive;
    fn bind (fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int = bind_any;
    fn listen (fd: c_int, backlog: c_int) -> c_int = listen_any;
    fn accept4 (fd: c_int, address: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int = admit;
}
