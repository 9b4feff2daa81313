//! Follows each command of a client and each statement, also in stored programs and in replication, through the server's
//! interface for audit plugins.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_ulong, c_void};
use std::sync::atomic::Ordering::Relaxed;

use super::session::{Session, is_among, kind_name};
use super::{errors, notes, peers, reader, rebuilds, refusals};
use crate::drain;
use crate::shim::{self, Shim};

/// Two of the classes of events, and the events in each.
pub const COMMANDS: usize = 8;
pub const STATEMENTS: usize = 9;
const COMMAND_BEGINS: c_int = 1;
const COMMAND_ENDS: c_int = 2;
const STATEMENT_BEGINS: c_int = 1;
const NESTED_STATEMENT_BEGINS: c_int = 2;
const STATEMENT_ENDS: c_int = 4;
const NESTED_STATEMENT_ENDS: c_int = 8;
pub const OF_COMMANDS: c_int = COMMAND_BEGINS | COMMAND_ENDS;
pub const OF_STATEMENTS: c_int =
    STATEMENT_BEGINS | NESTED_STATEMENT_BEGINS | STATEMENT_ENDS | NESTED_STATEMENT_ENDS;

/// The kinds of statements that make nothing durable except through the binary log.
const PLAIN: &str = "select insert insert_select update update_multi delete delete_multi replace replace_select begin commit";

/// How the events of both classes begin.
#[repr(C)]
struct Event {
    when: c_int,
    /// An error's number, or zero.
    status: c_int,
    connection: c_ulong,
    /// Of the command or the statement.
    kind: c_int,
}

#[repr(C)]
struct StatementEvent {
    event: Event,
    text: *const u8,
    length: usize,
}

#[derive(Clone, Copy)]
pub struct Statement<'a> {
    pub kind: &'static str,
    pub text: &'a [u8],
}

thread_local! {
    /// Whether all of this command's statements are plain, once it has one.
    static IS_PLAIN: Cell<Option<bool>> = const { Cell::new(None) };
}

pub(super) fn kinds() -> impl Iterator<Item = &'static str> {
    [PLAIN].into_iter()
}

/// Whether every commit in this thread's command ends with a sync of the binary log.
pub fn commits_through_binlog() -> bool {
    IS_PLAIN.get() == Some(true)
}

/// A result other than zero ends the command or the statement.
pub(super) unsafe extern "C" fn notify(
    session: Session,
    class: c_int,
    event: *const c_void,
) -> c_int {
    let Some(shim) = shim::get() else { return 0 };
    // SAFETY: the plugin asks for no other classes of events. The server's names and texts outlive the call.
    let refusal = unsafe {
        if class as usize == COMMANDS {
            on_command(shim, session, &*event.cast())
        } else {
            let StatementEvent { event, text, length } = &*event.cast();
            let text =
                if text.is_null() { &[] } else { std::slice::from_raw_parts(*text, *length) };
            on_statement(shim, session, event, Statement { kind: kind_name(event.kind), text })
        }
    };
    refusal.map_or(0, |(code, message)| {
        errors::raise(code, message);
        1
    })
}

/// An error's number and message.
pub(super) type Refusal = Option<(u32, &'static CStr)>;

fn on_command(shim: &Shim, session: Session, event: &Event) -> Refusal {
    if event.when == COMMAND_BEGINS {
        IS_PLAIN.set(None);
    }
    match (event.when, shim.setup.is_replica) {
        (COMMAND_BEGINS, false) => notes::begin_command(shim),
        (COMMAND_BEGINS, true) => {
            peers::begin_command(shim, event.connection);
            return drain::has_client()
                .then(|| reader::begin_command(shim, session, event.kind))?;
        }
        (_, false) => notes::end_command(shim, session, event.status != 0),
        (_, true) => drain::end_command(shim, reader::state(session)),
    }
    None
}

fn on_statement(shim: &Shim, session: Session, event: &Event, statement: Statement<'_>) -> Refusal {
    if matches!(event.when, STATEMENT_ENDS | NESTED_STATEMENT_ENDS) {
        rebuilds::end_statement();
        if !shim.setup.is_replica {
            notes::end_statement(shim, session, statement.kind, event.status != 0);
        } else if event.when == STATEMENT_ENDS && event.status == 0 {
            peers::end_statement(session, statement);
        }
        return None;
    }
    if event.when == STATEMENT_BEGINS {
        // A prepared statement in a procedure begins like a client's own.
        let is_plain = is_among(PLAIN, statement.kind) && session.is_logged();
        IS_PLAIN.set(Some(is_plain && IS_PLAIN.get() != Some(false)));
        crate::sessions::refusals::end_statement();
    }
    if let Some(refusal) = refusals::of_statement(statement) {
        shim.board.hooks_seen.iter().for_each(|seen| seen.store(true, Relaxed));
        return Some(refusal);
    }
    rebuilds::begin_statement(statement);
    if !shim.setup.is_replica {
        notes::begin_statement(shim, session, statement);
    } else if drain::has_client() {
        peers::begin_statement(statement);
        return reader::begin_statement(shim, session, statement);
    }
    None
}
