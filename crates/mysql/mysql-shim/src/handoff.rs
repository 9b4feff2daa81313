//! Takes a client's socket from a router on this host (rule M26).
//!
//! The server has looked up the peer's address and sent its greeting, and is about to read the login. A thread pool
//! registers the socket for events only after that, so it can still be exchanged.

use std::ffi::c_int;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;

use interpose::raw;
use ipc::descriptor::is_readable;
use ipc::handoff::{COMMIT, DECLINED, OFFER_BYTES, Offer, PROCEED};
use ipc::socket;

use crate::descriptors::Client;
use crate::support::{Outcome, outcome};

/// Longest wait for each step of a router.
const STEP_MILLISECONDS: u32 = 10_000;

/// Serves an offer, if that is the first thing on this connection. `flags` are those of the server's `recv`, and an error
/// is that call's.
pub fn before_login(fd: c_int, client: &Client, flags: c_int) -> Outcome<()> {
    let mut bytes = [0; OFFER_BYTES];
    let flags = flags | libc::MSG_PEEK;
    // SAFETY: `bytes` is valid for writing for its length.
    let count = outcome(unsafe { raw::recv(fd, bytes.as_mut_ptr().cast(), OFFER_BYTES, flags) })?;
    client.has_spoken.store(true, Relaxed);
    // A router sends it in one segment.
    let Some(offer) = Offer::decode(&bytes[..count as usize]).filter(|_| is_tcp(fd)) else {
        return Ok(());
    };
    socket::receive(fd, &mut bytes)?;
    let Some((passed, router)) = fetch(fd, offer) else {
        return socket::send(fd, &DECLINED, true);
    };
    socket::send(fd, &PROCEED, true)?;
    // Until the router commits, it may give the client to another server.
    let mut answer = [0];
    if !wait(fd) || socket::receive(fd, &mut answer).is_err() || answer != [COMMIT] {
        return Err(libc::ECONNRESET);
    }
    // SAFETY: no memory is involved. The server relies on whether its socket blocks.
    outcome(unsafe {
        libc::fcntl(passed.as_raw_fd(), libc::F_SETFL, libc::fcntl(fd, libc::F_GETFL))
    })?;
    outcome(raw::dup3(passed.as_raw_fd(), fd, libc::O_CLOEXEC))?;
    client.router.get_or_init(|| router);
    Ok(())
}

/// The client's socket, and another descriptor for the router's connection `fd`.
fn fetch(fd: c_int, offer: Offer) -> Option<(OwnedFd, OwnedFd)> {
    // SAFETY: `fd` is open during the server's call, and the descriptor that arrives is new.
    let router = unsafe { BorrowedFd::borrow_raw(fd) }.try_clone_to_owned().ok()?;
    // SAFETY: as above.
    let passed = unsafe { OwnedFd::from_raw_fd(offer.fetch(wait).ok()?) };
    is_tcp(passed.as_raw_fd()).then_some((passed, router))
}

fn wait(fd: c_int) -> bool {
    is_readable(fd, STEP_MILLISECONDS)
}

/// The server trusts the credentials of a Unix socket's peer, so neither socket may be one.
fn is_tcp(fd: c_int) -> bool {
    let mut protocol: c_int = 0;
    let mut length = size_of::<c_int>() as libc::socklen_t;
    let value = (&raw mut protocol).cast();
    // SAFETY: `value` is valid for writing for `length` bytes.
    let read = unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_PROTOCOL, value, &raw mut length)
    };
    read == 0 && protocol == libc::IPPROTO_TCP
}
