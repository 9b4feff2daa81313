//! The transactions whose binary log may not give the rows that they commit (rules M19, M27).
//!
//! One kind is found here. With `unique_checks` and `foreign_key_checks` off, InnoDB fills an empty table without an undo record for each row.
//! Undoing a later statement then empties the table, while the binary log keeps the earlier statements.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::server::symbols::Session;
use crate::server::variables::is_in_transaction;
use crate::support::lock;

/// The sessions whose transaction is in doubt, or has inserted without checks and will be once it undoes anything. A pool of
/// threads may run each statement on another thread.
static SESSIONS: Mutex<BTreeMap<usize, bool>> = Mutex::new(BTreeMap::new());
/// Their number, so that other workloads take no lock.
static COUNT: AtomicUsize = AtomicUsize::new(0);

fn with_sessions<T>(work: impl FnOnce(&mut BTreeMap<usize, bool>) -> T) -> T {
    let mut sessions = lock(&SESSIONS);
    let result = work(&mut sessions);
    COUNT.store(sessions.len(), Relaxed);
    result
}

fn is_any() -> bool {
    COUNT.load(Relaxed) > 0
}

/// The session is opening the tables of a statement that inserts.
pub(super) fn on_insert(session: Session) {
    if session.skips_checks() {
        with_sessions(|sessions| _ = sessions.entry(session.address()).or_default());
    }
}

/// A statement has failed, or has rolled back to a savepoint.
pub(super) fn on_undo(session: Session) {
    if is_any() {
        with_sessions(|all| _ = all.entry(session.address()).and_modify(|undone| *undone = true));
    }
}

/// Returns whether the session's transaction was not in doubt before.
pub(super) fn add(session: Session) -> bool {
    with_sessions(|sessions| sessions.insert(session.address(), true) != Some(true))
}

/// Whether the session's transaction is one of those. One that is committing no longer counts as open.
pub(super) fn is_in_doubt(session: Session) -> bool {
    is_any() && with_sessions(|sessions| sessions.get(&session.address()) == Some(&true))
}

pub(super) fn end_statement(session: Session) {
    if is_any() && !is_in_transaction(session) {
        with_sessions(|sessions| sessions.remove(&session.address()));
    }
}
