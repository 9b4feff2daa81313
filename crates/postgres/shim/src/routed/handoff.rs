//! The client's socket, taken over from a router on this host (rules L23, L25). The router's connection stays open
//! beside it and carries notes; its end tells the router that this process is gone.

use std::ffi::c_int;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

use ipc::handoff::Offer;
use pgwire::routed::{COMMIT, Note, Reporter};
use seam::{socket, sys};

use super::{STEP_SECONDS, leave, tell, wait_readable};
use crate::{process, raw};

const NONE: c_int = -1;

static CLIENT: AtomicI32 = AtomicI32::new(NONE);
static ROUTER: AtomicI32 = AtomicI32::new(NONE);
static REPORTER: Mutex<Option<Reporter>> = Mutex::new(None);

/// Puts the client's socket in the place of the router's connection `fd`, or leaves the session on that connection.
pub(super) fn take(fd: c_int, name: u128, token: u128) {
    let offer = Offer { name, token };
    let Ok(client) = offer.fetch(|router| wait_readable(router, STEP_SECONDS)) else {
        return tell(fd, Note::Declined).unwrap_or_else(|_| leave(fd));
    };
    // Until the router commits, it may give the client to another server.
    let mut answer = [0];
    let is_committed = tell(fd, Note::Proceed).is_ok()
        && wait_readable(fd, STEP_SECONDS)
        && socket::receive(fd, &mut answer).is_ok()
        && answer == [COMMIT];
    let Ok(router) = sys::move_high(raw::dup(fd)) else { leave(fd) };
    if !is_committed || raw::dup3(client, fd, 0) < 0 {
        leave(router);
    }
    sys::close(client);
    ROUTER.store(router, SeqCst);
    CLIENT.store(fd, SeqCst);
}

/// Whether sends on `fd` must go through [`send`].
#[inline]
pub fn is_client(fd: c_int) -> bool {
    fd != NONE && CLIENT.load(SeqCst) == fd
}

/// Sends `bytes` by `send`, and keeps the router informed.
pub fn send(bytes: &[u8], send: impl FnOnce() -> isize) -> isize {
    // A signal handler may send its last error in the middle of another send.
    let Ok(mut reporter) = REPORTER.try_lock() else { return send() };
    let mut result = 0;
    reporter.get_or_insert_default().send(bytes, note, || {
        result = send();
        usize::try_from(result).unwrap_or(0)
    });
    result
}

/// The daemon has the client's socket now, so the router must never write into it.
pub(super) fn seal() {
    CLIENT.store(NONE, SeqCst);
    note(Note::Encrypted);
}

/// Tells the router that this process exits in good order.
pub fn done() {
    note(Note::Done);
}

/// Lets go of the router's connection, which a child of this backend must not keep open.
pub fn forget() {
    CLIENT.store(NONE, SeqCst);
    let router = ROUTER.swap(NONE, SeqCst);
    if router != NONE {
        sys::close(router);
    }
}

/// A session outlives its router.
fn note(note: Note) {
    let router = ROUTER.load(SeqCst);
    if router != NONE {
        process::quietly(|| tell(router, note).unwrap_or_else(|_| forget()));
    }
}
