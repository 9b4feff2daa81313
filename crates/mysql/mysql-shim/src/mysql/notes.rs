//! Tells a writer's daemon of the changes that the binary log does not have, after which replicas must move (`mysql` M11).
//!
//! MySQL commits DDL and XA together with their entries in the binary log, so a replica may start in the middle of those.

use std::cell::Cell;

use mysql_seam::Note;
use mywire::sql::tokens;

use super::events::Statement;
use super::session::{Session, is_among};
use crate::shim::{self, Shim};

const NEVER_LOGGED: &str = "install_plugin uninstall_plugin install_component uninstall_component create_server \
    alter_server drop_server create_resource_group alter_resource_group drop_resource_group";
/// The kinds that change no table themselves, besides those whose names begin with `show`. The statements of the routines
/// that they call are seen one by one.
const READING: &str = "select do call set_option set_role change_db begin commit rollback savepoint rollback_to_savepoint \
    release_savepoint lock_tables unlock_tables lock_instance unlock_instance prepare execute deallocate_prepare ha_open \
    ha_read ha_close check checksum kill flush help empty_query signal resignal get_diagnostics explain_other xa_start \
    xa_end xa_recover purge purge_before reset slave_start slave_stop change_master change_replication_filter shutdown";

/// The kinds whose rows the binary log has.
const CHANGING_ROWS: &str =
    "insert insert_select update update_multi delete delete_multi replace replace_select load";
const BETWEEN_TRANSACTIONS: &str = "begin commit rollback xa_start";

#[derive(Default)]
struct Notes {
    /// The daemon was told that this thread's command makes such a change.
    is_open: Cell<bool>,
    /// The session's transaction has one. Any of its commands may commit that.
    is_pending: Cell<bool>,
    /// The time zone in which the transaction has first changed rows.
    zone: Cell<Option<usize>>,
    /// A statement that may have changed rows has ended under `LOCK TABLES`, and its transaction has not.
    has_earlier_rows: Cell<bool>,
}

/// The thread of a scheduled event has no commands.
impl Drop for Notes {
    fn drop(&mut self) {
        if let Some(shim) = shim::get() {
            self.close(shim);
        }
    }
}

thread_local! {
    static NOTES: Notes = Notes::default();
}

impl Notes {
    fn open(&self, shim: &Shim) {
        if !self.is_open.replace(true) {
            let mut sender = shim.stream.sender();
            sender.note(Note::Begin(thread()));
            sender.note(Note::Unlogged(thread()));
        }
    }

    /// A replica computes the indexes of generated columns in the zone that the log names at the transaction's start. Has the
    /// log name it, and returns whether this statement changes rows in another one.
    fn has_left_zone(&self, session: Session, kind: &str) -> bool {
        if is_among(BETWEEN_TRANSACTIONS, kind) {
            self.zone.set(None);
        }
        if !is_among(CHANGING_ROWS, kind) {
            return false;
        }
        let zone = session.use_time_zone();
        let first = self.zone.get().filter(|_| session.is_in_transaction()).unwrap_or(zone);
        self.zone.set(Some(first));
        first != zone
    }

    fn close(&self, shim: &Shim) {
        if self.is_open.take() {
            shim.stream.sender().note(Note::End(thread()));
        }
    }
}

fn thread() -> u64 {
    // SAFETY: has no arguments.
    unsafe { libc::pthread_self() }
}

/// The main thread runs statements only while the server starts, and the daemon counts that as one statement.
fn is_starting_up() -> bool {
    // SAFETY: neither has arguments.
    unsafe { libc::gettid() == libc::getpid() }
}

pub fn kinds() -> impl Iterator<Item = &'static str> {
    [NEVER_LOGGED, READING, CHANGING_ROWS, BETWEEN_TRANSACTIONS].into_iter()
}

pub fn begin_command(shim: &Shim) {
    NOTES.with(|notes| {
        if notes.is_pending.get() {
            notes.open(shim);
        }
    });
}

pub fn begin_statement(shim: &Shim, session: Session, Statement { kind, text }: Statement<'_>) {
    let has = |words| tokens(text).any(|token| token.is(words));
    let is_unlogged = match kind {
        // It makes changed grant tables take effect.
        "flush" => has("PRIVILEGES") && (!session.is_logged() || has("LOCAL NO_WRITE_TO_BINLOG")),
        _ if is_among(NEVER_LOGGED, kind) => true,
        _ => !session.is_logged() && !kind.starts_with("show") && !is_among(READING, kind),
    };
    NOTES.with(|notes| {
        if (notes.has_left_zone(session, kind) || is_unlogged) && !is_starting_up() {
            notes.open(shim);
        }
    });
}

/// Under `LOCK TABLES`, MySQL holds back the last rows of a statement that has involved other tables, as through a foreign key.
/// If a later statement of the transaction fails, those rows are committed but left out of the binary log.
fn after_error(shim: &Shim, session: Session) {
    NOTES.with(|notes| {
        if notes.has_earlier_rows.get() && session.has_locked_tables() {
            notes.open(shim);
        }
    });
}

pub fn end_statement(shim: &Shim, session: Session, kind: &str, has_failed: bool) {
    if has_failed {
        after_error(shim, session);
    } else if is_among(CHANGING_ROWS, kind) && session.has_locked_tables() {
        NOTES.with(|notes| notes.has_earlier_rows.set(true));
    }
}

pub fn end_command(shim: &Shim, session: Session, has_failed: bool) {
    if has_failed {
        after_error(shim, session);
    }
    NOTES.with(|notes| {
        let is_in_transaction = session.is_in_transaction();
        notes.has_earlier_rows.set(notes.has_earlier_rows.get() && is_in_transaction);
        notes.is_pending.set(notes.is_open.get() && is_in_transaction);
        notes.zone.set(notes.zone.get().filter(|_| is_in_transaction));
        notes.close(shim);
    });
}
