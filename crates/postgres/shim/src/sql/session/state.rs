//! What a session holds, reported whenever it is between transactions (rule L61).

use std::ffi::{CStr, c_int, c_void};
use std::ptr::null_mut;

use pgwire::report::{Idle, Report};

use super::{Flag, guard, hooked, libraries, send, settings, signals};
use crate::sql::abi::Server;

/// `XACT_EVENT_COMMIT`, `XACT_EVENT_ABORT`, `XACT_EVENT_PREPARE` and `XACT_EVENT_PRE_COMMIT`.
const COMMITTED: c_int = 0;
const ABORTED: c_int = 2;
const PREPARED: c_int = 4;
const BEFORE_COMMIT: c_int = 5;
/// `XACT_FLAGS_ACCESSEDTEMPNAMESPACE`.
const USED_TEMPORARY_OBJECTS: c_int = 1;

static HAS_LOGGED_IN: Flag = Flag::new();
/// Something has run that may have changed what is reported.
static MAY_HAVE_CHANGED: Flag = Flag::new();
static HAS_STATE: Flag = Flag::new();
static HAS_SHOWN_PID: Flag = Flag::new();
/// This transaction is `DISCARD ALL`.
static IS_DISCARDING: Flag = Flag::new();

/// What a function or a statement needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Any server gives the same result, and nothing is left behind.
    Nothing,
    /// Any server will do, but settings may change.
    Settings,
    /// Its result or its effect must be the writer's.
    Writer,
    /// The same, and it tells the session's process ID.
    Process,
    /// The same, and it may leave something in the session.
    Session,
}

/// Notes that `what` is about to run, or raises an error if this replica must leave it to the writer.
pub(super) fn admit(server: &Server, need: Need, what: &CStr) {
    match need {
        Need::Nothing => return,
        Need::Settings => {}
        Need::Writer | Need::Process | Need::Session => guard::refuse(server, what),
    }
    MAY_HAVE_CHANGED.set(true);
    HAS_SHOWN_PID.set(HAS_SHOWN_PID.get() || need == Need::Process);
    HAS_STATE.set(HAS_STATE.get() || need == Need::Session);
}

pub(super) fn has_state() -> bool {
    HAS_STATE.get()
}

/// `DISCARD ALL` has succeeded.
pub(super) fn on_discarded() {
    HAS_STATE.set(false);
    HAS_SHOWN_PID.set(false);
    IS_DISCARDING.set(true);
}

pub(super) unsafe extern "C" fn on_transaction_event(event: c_int, _: *mut c_void) {
    let server = hooked().server;
    if event == BEFORE_COMMIT {
        return guard::fail_if_refused(server);
    }
    if event == COMMITTED {
        signals::report_cancel();
    } else if matches!(event, ABORTED | PREPARED) {
        signals::forget_cancel();
    }
    // SAFETY: a function and a variable of the server, used at the end of a transaction.
    unsafe {
        // A writer also runs triggers and other code that passes no hook.
        if !(server.RecoveryInProgress)() {
            MAY_HAVE_CHANGED.set(true);
        }
        let used_temporary = *server.MyXactFlags & USED_TEMPORARY_OBJECTS != 0;
        if !IS_DISCARDING.take() && event == COMMITTED && used_temporary {
            HAS_STATE.set(true);
        }
    }
}

/// Sends the reports that precede `ReadyForQuery`. No transaction is open, so no catalog may be read.
pub(super) fn report(server: &Server) {
    let is_login = !HAS_LOGGED_IN.get();
    HAS_LOGGED_IN.set(true);
    let mut idle = Idle::default();
    idle.has_settings = MAY_HAVE_CHANGED.take() | libraries::take_change(server) | is_login;
    // SAFETY: these read only this process's variables and shared memory.
    unsafe {
        if !(server.RecoveryInProgress)() {
            idle.position = (server.GetFlushRecPtr)(null_mut()).max(*server.XactLastCommitEnd);
            idle.is_crowded = (server.CountDBBackends)(0) > *server.MaxConnections / 2;
        } else if !idle.has_settings {
            return;
        }
        idle.database = *server.MyDatabaseId;
        idle.session_user = (server.GetSessionUserId)();
        idle.role = (server.GetCurrentRoleId)();
        // Only cursors `WITH HOLD` are left by now.
        idle.has_state = HAS_STATE.get() || !(server.ThereAreNoReadyPortals)();
        // If it finds one it leaves its scan open, of which the next commit would warn.
        (server.AtEOXact_HashTables)(false);
    }
    if idle.has_settings {
        settings::report(server, is_login);
    }
    idle.has_state |= settings::has_unreported();
    idle.has_shown_pid = HAS_SHOWN_PID.get();
    send(Report::Idle(idle));
}
