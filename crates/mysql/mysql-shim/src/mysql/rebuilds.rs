//! Keeps MySQL 8.4 from losing rows in an in-place `ALTER TABLE` (`mysql` rule `scans-see-no-removals`).
//!
//! The scan that fills the new table or index lets go of its page from time to time. If a record next to its position is
//! removed meanwhile, it can skip a row (MySQL's bug 115608). Records are removed by purge, and by the rollback of an insert.
//! So purge is paused until the statement ends, and on the releases without any fix the table's writers wait too.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_int};
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use super::errors;
use super::events::Statement;
use super::refusals::{NOT_SUPPORTED, has_in_a_row};
use super::session::{Session, is_among};
use crate::server::methods::replace_method;
use crate::server::symbols::functions;
use crate::support::spawn;

/// The first fix left a rarer case, in which only purge is known to take part. So purge is paused in the whole series.
const SERIES: &str = "8.4.";
const WITHOUT_FIX: [&str; 2] = ["8.4.2", "8.4.3"];

/// Purge may itself be waiting for a lock, behind a session that waits for this statement's.
const PURGE_STOPS_WITHIN: Duration = Duration::from_secs(10);
/// The states in which purge has been started and has not been shut down.
const PURGE_RUNS_OR_IS_PAUSED: [c_int; 2] = [1, 2];

/// A storage engine's answers to how it can alter a table. With the first, it has reported an error.
const FAILED: c_int = 0;
const WRITERS_WAIT: c_int = 3;
const WRITERS_GO_ON: c_int = 5;

/// The kinds of statement that can have a `LOCK` clause.
const WITH_LOCK: &str = "alter_table create_index drop_index";
/// Replication tries a statement again after this error.
const LOCK_WAIT_TIMEOUT: u32 = 1205;
const PURGE_IS_STUCK: &CStr = c"InnoDB's purge did not pause in time, and MySQL 8.4 can lose rows when it runs during \
    ALTER TABLE (MySQL's bug 115608); end the sessions that wait for a metadata lock, and try again";
const NEEDS_A_LOCK: &CStr = c"LOCK=NONE is not supported on MySQL 8.4.2 and 8.4.3, which can lose rows when a table is \
    written during ALTER TABLE (MySQL's bug 115608); leave LOCK out, so that writes wait, or install a later release";

type Ask = unsafe extern "C" fn(usize, usize, usize) -> c_int;

/// The classes for plain and for partitioned tables, each with its method that gives that answer.
const HANDLERS: [[&CStr; 2]; 2] = [
    [
        c"_ZTV11ha_innobase",
        c"_ZN11ha_innobase32check_if_supported_inplace_alterEP5TABLEP18Alter_inplace_info",
    ],
    [
        c"_ZTV11ha_innopart",
        c"_ZN11ha_innopart32check_if_supported_inplace_alterEP5TABLEP18Alter_inplace_info",
    ],
];

functions! {
    fn purge_state() -> c_int = c"_Z15trx_purge_statev";
    fn stop_purge() = c"_Z14trx_purge_stopv";
    fn run_purge() = c"_Z13trx_purge_runv";
    fn is_applier(session: Session) -> c_int = c"_Z16thd_slave_threadPK3THD";
}

struct Guard {
    originals: [Ask; 2],
    holds_writers: bool,
}

static GUARD: OnceLock<Guard> = OnceLock::new();

/// Purge is paused for as long as one of these exists. The server counts the pauses.
struct PurgePause {
    _resume_on_drop: Sender<()>,
}

thread_local! {
    static PAUSE: RefCell<Option<PurgePause>> = const { RefCell::new(None) };
    /// Whether this thread's statement says `LOCK=NONE`.
    static WANTS_NO_LOCK: Cell<bool> = const { Cell::new(false) };
}

impl PurgePause {
    /// The server's call has no deadline, so another thread makes it. `None` if purge has not stopped in time.
    fn begin() -> Option<PurgePause> {
        let ((stopped, has_stopped), (resume, may_resume)) = (channel(), channel::<()>());
        spawn(move || {
            // SAFETY: any thread may call these in pairs, once purge has been started.
            unsafe {
                stop_purge();
                if stopped.send(()).is_ok() {
                    may_resume.recv().ok(); // only the sender's end is of interest
                }
                run_purge();
            }
        });
        let pause = PurgePause { _resume_on_drop: resume };
        has_stopped.recv_timeout(PURGE_STOPS_WITHIN).ok().map(|()| pause)
    }
}

/// Whether purge removes nothing until this thread's statement ends.
fn pause_purge() -> bool {
    // SAFETY: InnoDB has been set up, since one of its tables is open.
    if !PURGE_RUNS_OR_IS_PAUSED.contains(&unsafe { purge_state() }) {
        return true;
    }
    PAUSE.with_borrow_mut(|pause| {
        *pause = pause.take().or_else(PurgePause::begin);
        pause.is_some()
    })
}

unsafe extern "C" fn ask<const HANDLER: usize>(handler: usize, table: usize, plan: usize) -> c_int {
    let guard = GUARD.wait();
    // SAFETY: the arguments are passed on.
    let answer = unsafe { guard.originals[HANDLER](handler, table, plan) };
    // InnoDB's other answers are for an error, a copy, and a change of the dictionary alone.
    if answer != WRITERS_WAIT && answer != WRITERS_GO_ON {
        return answer;
    }
    let mut must_hold_writers = guard.holds_writers && answer == WRITERS_GO_ON;
    if must_hold_writers && WANTS_NO_LOCK.get() {
        // SAFETY: the session is this thread's.
        if Session::current().is_none_or(|session| unsafe { is_applier(session) } == 0) {
            errors::raise(NOT_SUPPORTED, NEEDS_A_LOCK);
            return FAILED;
        }
        // Replication must accept what its source has accepted, and applies nothing else during such a statement.
        must_hold_writers = false;
    }
    // A copy of the table would be no way out: a DROP PARTITION that copies keeps the partition's rows.
    if !pause_purge() {
        errors::raise(LOCK_WAIT_TIMEOUT, PURGE_IS_STUCK);
        return FAILED;
    }
    if must_hold_writers { WRITERS_WAIT } else { answer }
}

/// Only before any session runs.
pub fn install(release: &str) {
    if !release.starts_with(SERIES) {
        return;
    }
    let ours: [Ask; 2] = [ask::<0>, ask::<1>];
    let originals = std::array::from_fn(|index| {
        let [class, method] = HANDLERS[index];
        // SAFETY: ours have the methods' type, and no table is being altered yet.
        unsafe { replace_method(class, method, ours[index]) }
    });
    GUARD.get_or_init(|| Guard { originals, holds_writers: WITHOUT_FIX.contains(&release) });
}

pub fn kinds() -> impl Iterator<Item = &'static str> {
    [WITH_LOCK].into_iter()
}

pub fn begin_statement(Statement { kind, text }: Statement<'_>) {
    let spellings: [&[&str]; 2] = [&["LOCK", "NONE"], &["LOCK", "=", "NONE"]];
    let has_clause = || spellings.iter().any(|words| has_in_a_row(text, words));
    WANTS_NO_LOCK.set(GUARD.get().is_some() && is_among(WITH_LOCK, kind) && has_clause());
}

pub fn end_statement() {
    PAUSE.set(None);
}
