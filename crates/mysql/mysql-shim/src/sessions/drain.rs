//! Closes the connections of a replica's server that has been replaced, never during a statement, a transaction or
//! `LOCK TABLES` (rule M13).

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ipc::sys::{sleep, uptime};

use crate::descriptors::{self, Kind};
use crate::server::symbols::Session;
use crate::server::variables::is_in_transaction;
use crate::shim::Shim;
use crate::support::spawn;

/// Pools check a connection before they use it, unless it was in use a moment ago.
const IDLE_MS: u64 = 2000;
const LOOK_EVERY_MS: u32 = 100;
/// In place of the time since when a client is idle.
const BUSY: u64 = u64::MAX;

thread_local! {
    /// The socket from which this thread has last read a command.
    static CLIENT: Cell<c_int> = const { Cell::new(-1) };
}

pub(super) fn start(shim: &'static Shim) {
    spawn(move || {
        loop {
            sleep(LOOK_EVERY_MS);
            if shim.board.closes_idle.load(Relaxed) {
                descriptors::for_each_client(|fd, idle_since: &AtomicU64| {
                    if uptime().saturating_sub(idle_since.load(Relaxed)) >= IDLE_MS {
                        close(fd);
                    }
                });
            }
        }
    });
}

pub fn on_read(fd: c_int) {
    CLIENT.set(fd);
}

pub(super) fn has_client() -> bool {
    CLIENT.get() >= 0
}

pub(super) fn begin_statement() {
    set_idle_since(BUSY);
}

/// A failed ping makes a pool reconnect without an error.
pub fn before_reply(shim: &Shim, fd: c_int) {
    let is_ping = |session: Session| session.is_answering_ping() && is_free(session);
    if shim.board.closes_idle.load(Relaxed) && Session::current().is_some_and(is_ping) {
        close(fd);
    }
}

pub(super) fn end_command(shim: &Shim, session: Session) {
    let is_idle = has_client() && is_free(session) && set_idle_since(uptime());
    if is_idle && shim.board.closes_busy.load(Relaxed) {
        close(CLIENT.get());
    }
}

fn is_free(session: Session) -> bool {
    !is_in_transaction(session) && !session.has_locked_tables()
}

/// Returns whether this thread has a client.
fn set_idle_since(time: u64) -> bool {
    let Some((_, Kind::Client(idle_since))) = descriptors::get(CLIENT.get()) else { return false };
    idle_since.store(time, Relaxed);
    true
}

/// What was sent is still delivered, and the server ends the session as if its client had left.
fn close(fd: c_int) {
    // SAFETY: no memory is involved.
    unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
}
