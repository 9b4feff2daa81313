//! Makes permanent tables InnoDB's, by setting `enforce_storage_engine` for the one statement that defines them. The
//! server then substitutes the engine and says so. Temporary tables take no backup lock, and keep theirs.

use std::cell::Cell;
use std::sync::OnceLock;

use mysql_seam::tables;

use crate::server::commands;
use crate::server::symbols::Session;
use crate::server::variables::{KNOWN, replace_strict_mode};

const NO_ENGINE_SUBSTITUTION: u64 = 1 << 30;

/// The server's reference to InnoDB, and the kinds of statement that choose an engine.
static INSTALLED: OnceLock<(usize, Vec<usize>)> = OnceLock::new();

/// What was changed in the session.
#[derive(Clone, Copy)]
struct Saved {
    command: usize,
    enforced: usize,
    cleared_modes: u64,
    was_strict: bool,
}

thread_local! {
    static SAVED: Cell<Option<Saved>> = const { Cell::new(None) };
}

/// The server was started with InnoDB enforced.
pub fn install() {
    // SAFETY: the value is a pointer. References to a built-in plugin are not counted.
    let innodb = unsafe { KNOWN.enforce_storage_engine.global::<usize>().replace(0) };
    INSTALLED
        .get_or_init(|| (innodb, commands::numbers("create_table alter_table create_sequence")));
}

pub fn substitute(session: Session) {
    let ((innodb, commands), command) = (INSTALLED.wait(), session.command());
    if SAVED.get().is_some() || !commands.contains(&command) {
        return;
    }
    let is_system =
        tables::SYSTEM_DATABASES.into_iter().any(|database| session.is_defining_in(database));
    let Some(how) = tables::substitution(is_system, session.statement()) else { return };
    // SAFETY: the values have these types, and belong to this thread's session.
    let (enforced, modes) = unsafe {
        (
            KNOWN.enforce_storage_engine.stored::<usize>(session).replace(*innodb),
            &mut *KNOWN.sql_mode.stored::<u64>(session),
        )
    };
    let cleared_modes = if how.in_every_mode { *modes & NO_ENGINE_SUBSTITUTION } else { 0 };
    *modes &= !cleared_modes;
    let was_strict = how.is_lenient && replace_strict_mode(session, false);
    SAVED.set(Some(Saved { command, enforced, cleared_modes, was_strict }));
}

/// With `only`, a statement of that kind has ended, and one of another kind goes on.
pub fn restore(session: Session, only: Option<usize>) {
    let Some(saved) = SAVED.get().filter(|saved| only.is_none_or(|kind| kind == saved.command))
    else {
        return;
    };
    SAVED.set(None);
    // SAFETY: as in `substitute`.
    unsafe {
        *KNOWN.enforce_storage_engine.stored(session) = saved.enforced;
        *KNOWN.sql_mode.stored::<u64>(session) |= saved.cleared_modes;
    }
    if saved.was_strict {
        replace_strict_mode(session, true);
    }
}
