//! Tells a writer's daemon of the statements that do not change the tables and the binary log atomically, so that
//! replicas start between them (rule M11).

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use mysql_seam::Note;
use mywire::sql::tokens;

use super::doubts;
use super::phase::{self, Phase};
use crate::server::commands;
use crate::server::symbols::{Session, functions};
use crate::server::variables::{has_unlogged_settings, is_in_transaction, is_logged};
use crate::shim::{self, Shim};

/// The longest that a finished statement waits for the others, which by then have finished or count as long.
const QUIET_WAIT_MS: u32 = 600;

static XA: LazyLock<Vec<usize>> =
    LazyLock::new(|| commands::numbers("xa_prepare xa_commit xa_rollback"));
static NEVER_LOGGED: LazyLock<Vec<usize>> = LazyLock::new(|| {
    commands::numbers("install_plugin uninstall_plugin create_server alter_server drop_server")
});

functions! {
    fn flush_engine_logs() -> bool = c"_Z13ha_flush_logsv";
}

/// The kind of the statement that the daemon was told of.
struct Noted(Cell<Option<usize>>);

/// The thread of a scheduled event may end without another stage.
impl Drop for Noted {
    fn drop(&mut self) {
        if let Some(shim) = shim::get().filter(|_| self.0.get().is_some()) {
            shim.stream.sender().note(Note::End(thread()));
        }
    }
}

thread_local! {
    static NOTED: Noted = const { Noted(Cell::new(None)) };
}

fn thread() -> u64 {
    // SAFETY: has no arguments.
    unsafe { libc::pthread_self() }
}

fn noted() -> Option<usize> {
    NOTED.try_with(|noted| noted.0.get()).ok()?
}

fn begin(shim: &Shim, session: Session, is_unlogged: bool) {
    let command = session.command();
    if noted().is_none() {
        NOTED.with(|noted| noted.0.set(Some(command)));
        shim.stream.sender().note(Note::Begin(thread()));
    }
    let may_differ = commands::commits_implicitly(command) && has_unlogged_settings(session);
    if is_unlogged || may_differ || !is_logged(session) || NEVER_LOGGED.contains(&command) {
        shim.stream.sender().note(Note::Unlogged(thread()));
    }
}

/// The session is about to write or to commit.
pub(super) fn on_write(shim: &Shim, session: Session) {
    let command = session.command();
    let is_definition = phase::get() == Phase::Running && commands::commits_implicitly(command);
    let commits_doubt = doubts::is_in_doubt(session) && !commands::DML.contains(&command);
    if is_definition || commits_doubt || XA.contains(&command) || !is_logged(session) {
        begin(shim, session, commits_doubt);
    }
}

/// Makes a change outside any statement, after which replicas must move.
pub(super) fn unlogged<T>(shim: &Shim, change: impl FnOnce() -> T) -> T {
    shim.stream.sender().note(Note::Begin(thread()));
    shim.stream.sender().note(Note::Unlogged(thread()));
    let result = change();
    shim.stream.sender().note(Note::End(thread()));
    result
}

/// The session is writing a row that would replay with another value.
pub(super) fn on_unrepeatable_row(shim: &Shim, session: Session) {
    if doubts::add(session) && !is_in_transaction(session) {
        begin(shim, session, true);
    }
}

/// The session's statement has failed. One that replaces something, or drops a database, may have removed more than it logs.
pub(super) fn on_error(session: Session, code: u32) {
    const NO_SUCH_DATABASE: u32 = 1008;
    let Some((shim, command)) = shim::get().zip(noted()) else { return };
    let replaces = || {
        let words: Vec<_> = tokens(session.statement()).collect();
        words.windows(2).any(|pair| pair[0].is("OR") && pair[1].is("REPLACE"))
    };
    if commands::DROP_DATABASE.contains(&command) && code != NO_SUCH_DATABASE || replaces() {
        begin(shim, session, true);
    }
}

/// This thread is about to write a log other than InnoDB's and the binary one. Under `LOCK TABLES`, that is the first sign
/// of DDL. Otherwise it changes rows of a system table, which the binary log may have had for a while.
pub fn on_other_log(shim: &Shim) {
    if let Some(session) =
        Session::current().filter(|_| phase::get() != Phase::Outside && noted().is_none())
    {
        begin(shim, session, !commands::commits_implicitly(session.command()));
    }
}

/// InnoDB does not write the redo of a sequence by itself. A crash would then repeat values that the binary log has.
pub fn before_binlog() {
    if phase::get() != Phase::Outside {
        write_redo();
    }
}

/// Puts all redo so far into the stream, without waiting for it.
fn write_redo() {
    let before = phase::replace(Phase::Committing);
    // SAFETY: the thread is outside the engines.
    unsafe { flush_engine_logs() };
    phase::replace(before);
}

/// With `only`, a statement of that kind has ended, and one of another kind goes on.
pub(super) fn end(shim: &Shim, only: Option<usize>) {
    if noted().is_none_or(|noted| only.is_some_and(|kind| kind != noted)) {
        return;
    }
    write_redo();
    NOTED.with(|noted| noted.0.set(None));
    shim.stream.sender().note(Note::End(thread()));
    // With a thread pool, another thread may send the reply.
    shim.stream.sync_own(false);
    for _ in (0..QUIET_WAIT_MS).take_while(|_| shim.board.wants_quiet.load(Relaxed)) {
        ipc::sys::sleep(1);
    }
}
