//! Closes the connections of a replica's server that has been replaced, never during a statement or `LOCK TABLES`. One
//! that still follows leaves transactions alone (`mysql` M13), and one that does not only those with a snapshot (`mysql` M20).

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ipc::sys::{sleep, uptime};
use mywire::sql::tokens;

use crate::descriptors::{self, Client, Kind};
use crate::shim::Shim;
use crate::support::spawn;

/// Pools check a connection before they use it, unless it was in use a moment ago.
const IDLE_MS: u64 = 2000;
/// A connection that is idle for so long is not in use.
const UNUSED_MS: u64 = 300_000;
const LOOK_EVERY_MS: u32 = 100;
/// In place of the time since when a client is idle.
const BUSY: u64 = u64::MAX;

thread_local! {
    /// The socket from which this thread has last read a command.
    static CLIENT: Cell<c_int> = const { Cell::new(-1) };
}

/// What decides whether a session may be closed.
#[derive(Clone, Copy)]
pub struct State {
    pub is_in_transaction: bool,
    /// Its transactions keep their first snapshot.
    pub repeats_reads: bool,
    pub has_locked_tables: bool,
}

/// `at_each_look` is the server's own regular work.
pub fn start(shim: &'static Shim, at_each_look: fn(&Shim)) {
    spawn(move || {
        loop {
            sleep(LOOK_EVERY_MS);
            at_each_look(shim);
            if shim.board.closes_unused.load(Relaxed) {
                let idle_ms =
                    if shim.board.closes_idle.load(Relaxed) { IDLE_MS } else { UNUSED_MS };
                let is_stale = shim.board.closes_stale.load(Relaxed);
                descriptors::for_each_client(|fd, client| {
                    let since = client.idle_since.load(Relaxed);
                    let is_unused = uptime().saturating_sub(since) >= idle_ms
                        && !client.is_in_transaction.load(Relaxed);
                    if is_unused || is_stale && since != BUSY {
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

pub fn has_client() -> bool {
    CLIENT.get() >= 0
}

pub fn begin_statement() {
    if let Some(client) = client() {
        client.idle_since.store(BUSY, Relaxed);
    }
}

/// `BEGIN` takes no snapshot, unless it asks for one.
pub fn note_statement(is_begin: bool, text: &[u8]) {
    if let Some(client) = client() {
        let has_only_begun = is_begin && !tokens(text).any(|token| token.is("SNAPSHOT"));
        client.has_only_begun.store(has_only_begun, Relaxed);
    }
}

/// A failed ping makes a pool reconnect without an error.
pub fn on_ping(shim: &Shim, state: State) {
    let is_free = !state.is_in_transaction && !state.has_locked_tables;
    if is_free && shim.board.closes_unused.load(Relaxed) {
        close(CLIENT.get());
    }
}

pub fn end_command(shim: &Shim, state: State) {
    let Some(client) = client() else { return };
    let in_transaction = state.is_in_transaction;
    let has_snapshot =
        in_transaction && state.repeats_reads && !client.has_only_begun.load(Relaxed);
    if has_snapshot || state.has_locked_tables {
        return;
    }
    client.is_in_transaction.store(in_transaction, Relaxed);
    client.idle_since.store(uptime(), Relaxed);
    let closes = if in_transaction { &shim.board.closes_stale } else { &shim.board.closes_busy };
    if closes.load(Relaxed) {
        close(CLIENT.get());
    }
}

fn client() -> Option<Arc<Client>> {
    let Some((_, Kind::Client(client))) = descriptors::get(CLIENT.get()) else { return None };
    Some(client)
}

/// What was sent is still delivered, and the server ends the session as if its client had left.
fn close(fd: c_int) {
    // SAFETY: no memory is involved.
    unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
}
