//! The calls about a session, and the names of the kinds of statement.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::NonNull;

use crate::server::symbols::functions;
use crate::support::fatal;

/// Bits of a session's options.
const IS_LOGGED: i64 = 1 << 18;
const HAS_BEGUN: i64 = 1 << 20;
const HAS_LOCKED_TABLES: i64 = 1 << 21;
/// The isolation levels below this one give each statement a new snapshot.
const REPEATABLE_READ: c_int = 2;

functions! {
    fn current() -> Option<Session> = c"_Z19thd_get_current_thdv";
    fn test_options(session: Session, options: i64) -> i64 = c"thd_test_options";
    fn has_used_an_engine(session: Session) -> bool = c"_Z25thd_is_transaction_activeP3THD";
    fn isolation(session: Session) -> c_int = c"thd_tx_isolation";
    fn zone_of_now(function: usize) -> usize = c"_ZN19Item_func_now_local9time_zoneEv";
    fn name_of_kind(kind: c_int) -> *const c_char = c"_Z22get_sql_command_string16enum_sql_command";
}

/// The session that this thread is running. A client's session stays on one thread.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Session(NonNull<c_void>);

impl Session {
    pub fn current() -> Option<Session> {
        // SAFETY: reads a variable of this thread.
        unsafe { current() }
    }

    fn has(self, option: i64) -> bool {
        // SAFETY: the session is this thread's.
        unsafe { test_options(self, option) != 0 }
    }

    /// The value of `sql_log_bin`.
    pub fn is_logged(self) -> bool {
        self.has(IS_LOGGED)
    }

    pub fn has_locked_tables(self) -> bool {
        self.has(HAS_LOCKED_TABLES)
    }

    pub fn is_in_transaction(self) -> bool {
        // SAFETY: the session is this thread's.
        self.has(HAS_BEGUN) || unsafe { has_used_an_engine(self) }
    }

    /// The address of its time zone. The binary log then names that zone, as it does for a statement that calls `NOW()`.
    pub fn use_time_zone(self) -> usize {
        // SAFETY: the method asks this thread's session, and does not look at its own object.
        unsafe { zone_of_now(0) }
    }

    pub fn repeats_reads(self) -> bool {
        // SAFETY: the session is this thread's.
        unsafe { isolation(self) >= REPEATABLE_READ }
    }
}

/// The name of a kind of statement, such as `alter_table`. The newest kinds have an empty one.
///
/// # Safety
/// The number is one of the server's.
pub unsafe fn kind_name(kind: c_int) -> &'static str {
    // SAFETY: the caller's promise. The names are constants.
    let name = unsafe { name_of_kind(kind).as_ref().map(|name| CStr::from_ptr(name)) };
    name.and_then(|name| name.to_str().ok()).unwrap_or_default()
}

/// Whether a list of kinds, separated by spaces, has this one.
pub fn is_among(kinds: &str, kind: &str) -> bool {
    kinds.split_ascii_whitespace().any(|listed| listed == kind)
}

/// Stops the server unless it has all kinds in these lists. One that was renamed would no longer be refused.
pub fn check_kinds(lists: impl Iterator<Item = &'static str>) {
    // SAFETY: the last kind has an empty name.
    let names = (0..).map(|kind| unsafe { kind_name(kind) });
    let known: Vec<_> = names.take_while(|name| !name.is_empty()).collect();
    if let Some(kind) =
        lists.flat_map(str::split_ascii_whitespace).find(|kind| !known.contains(kind))
    {
        fatal(&format!("this build of MySQL has no statement of the kind {kind}"));
    }
}
