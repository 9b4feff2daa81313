//! The server's exported names, and the calls about a session.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::NonNull;
use std::sync::LazyLock;

use crate::support::fatal;

/// # Safety
/// As for [`interpose::symbol`].
pub unsafe fn required<T: Copy>(name: &CStr) -> T {
    // SAFETY: the caller's promise.
    let found = unsafe { interpose::symbol(name) };
    found.unwrap_or_else(|| fatal(&format!("this build of the server does not export {name:?}")))
}

/// Declares functions of the server, which are looked up at their first call.
macro_rules! functions {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)? = $symbol:expr;)*) => {$(
        unsafe fn $name($($argument: $type),*) $(-> $result)? {
            type Function = unsafe extern "C" fn($($type),*) $(-> $result)?;
            // SAFETY: the declaration is that of every supported series.
            static FOUND: std::sync::LazyLock<Function> = std::sync::LazyLock::new(|| unsafe {
                $crate::server::symbols::required($symbol)
            });
            // SAFETY: the caller's promises are passed on.
            unsafe { FOUND($($argument),*) }
        }
    )*};
}
pub(crate) use functions;

/// The server's string with a length.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Text(*const c_char, usize);

impl Text {
    pub const NULL: Text = Text(std::ptr::null(), 0);

    pub fn of(text: &'static CStr) -> Text {
        Text(text.as_ptr(), text.count_bytes())
    }
}

/// Whether the series is 10.11, as opposed to 11.8.
pub fn is_series_10() -> bool {
    version().starts_with("10.")
}

pub fn version() -> &'static str {
    static VERSION: LazyLock<String> =
        LazyLock::new(|| std::env::var(mysql_seam::RELEASE).unwrap_or_default() + "-MariaDB");
    &VERSION
}

functions! {
    fn current_session() -> Option<Session> = c"_current_thd";
    fn query_string(session: Session) -> *const Text = c"thd_query_string";
    fn sql_command(session: Session) -> c_int = c"thd_sql_command";
    fn protocol_command(session: Session) -> c_int = c"thd_current_command";
    fn is_slave(session: Session) -> bool = c"thd_is_slave";
    fn locks(session: Session) -> *mut c_void = c"thd_mdl_context";
    fn has_lock(locks: *mut c_void, namespace: c_int, database: *const c_char, name: *const c_char, mode: c_int) -> bool =
        c"_ZN11MDL_context13is_lock_ownerEN7MDL_key18enum_mdl_namespaceEPKcS3_13enum_mdl_type";
    fn test_options(session: Session, options: i64) -> i64 = c"thd_test_options";
    fn set_ok(diagnostics: *mut c_void, rows: u64, id: u64, message: *const c_char) =
        c"_ZN16Diagnostics_area13set_ok_statusEyyPKc";
    fn error_number(session: *const c_void) -> c_int = c"thd_get_error_number";
    fn isolation(session: Session) -> c_int = c"thd_tx_isolation";
    fn id_of(session: *const c_void) -> u64 = c"thd_get_thread_id";
    fn next_id() -> u64 = c"_Z14next_thread_idv";
}

/// Far more than a session has.
const WORDS: u64 = 1 << 14;

/// The session that this thread is running.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Session(NonNull<c_void>);

impl Session {
    pub fn current() -> Option<Session> {
        // SAFETY: reads a variable of this thread.
        unsafe { current_session() }
    }

    /// The text of its statement.
    pub fn statement(&self) -> &[u8] {
        // SAFETY: only its own thread changes a session's statement.
        unsafe {
            let text = query_string(*self).as_ref().filter(|text| !text.0.is_null());
            text.map_or(&[], |text| std::slice::from_raw_parts(text.0.cast(), text.1))
        }
    }

    /// The kind of its statement; see [`super::commands`].
    pub fn command(self) -> usize {
        // SAFETY: the session is this thread's.
        unsafe { sql_command(self) as usize }
    }

    pub fn is_answering_ping(self) -> bool {
        const PING: c_int = 14;
        // SAFETY: the session is this thread's.
        unsafe { protocol_command(self) == PING }
    }

    /// Whether its client has sent the protocol's own command for `KILL`, which has no statement.
    pub fn is_answering_kill(self) -> bool {
        const PROCESS_KILL: c_int = 12;
        // SAFETY: the session is this thread's.
        unsafe { protocol_command(self) == PROCESS_KILL }
    }

    /// Whether it applies a binary log.
    pub fn is_replaying(self) -> bool {
        // SAFETY: the session is this thread's.
        unsafe { is_slave(self) }
    }

    /// Whether it has announced that it changes definitions in this database.
    pub fn is_defining_in(self, database: &CStr) -> bool {
        const SCHEMA: c_int = 1;
        const INTENTION: c_int = 0;
        // SAFETY: the session is this thread's, and the names are terminated.
        unsafe { has_lock(locks(self), SCHEMA, database.as_ptr(), c"".as_ptr(), INTENTION) }
    }

    /// Whether its statement has failed, also by a warning that a strict mode has made an error.
    pub fn has_failed(self) -> bool {
        // SAFETY: the session is this thread's.
        unsafe { error_number(self.0.as_ptr()) != 0 }
    }

    /// Gives its statement, which has no outcome yet, that of a success.
    pub fn succeed(self) {
        // The outcome is in a structure to which the session points. The server has only a getter for a number in there,
        // so that is given pointers to consecutive numbers, and then the same pointer throughout.
        static INDEX: LazyLock<usize> = LazyLock::new(|| {
            let numbers = Vec::from_iter(0..2 * WORDS as c_int);
            let found = |step: usize| {
                let pointers = (0..WORDS as usize).map(|index| numbers[step * index..].as_ptr());
                // SAFETY: it follows one pointer, and reads a number near that.
                unsafe { error_number(Vec::from_iter(pointers).as_ptr().cast()) }
            };
            match usize::try_from(found(1) - found(0)) {
                Ok(index @ 1..) => index,
                _ => fatal("this build of MariaDB has an unknown layout of sessions"),
            }
        });
        // SAFETY: the session is this thread's, and the word is that pointer.
        unsafe { set_ok(self.0.cast::<*mut c_void>().add(*INDEX).read(), 0, 0, std::ptr::null()) };
    }

    /// Unique among the open sessions.
    pub fn address(self) -> usize {
        self.0.as_ptr().expose_provenance()
    }

    /// Gives it an unused connection id, and returns that. It must have no temporary table yet.
    pub fn assign_id(self) -> u64 {
        // The server has only a getter. In an array of indexes, that reads the field's own index.
        static INDEX: LazyLock<usize> = LazyLock::new(|| {
            let indexes = Vec::from_iter(0..WORDS);
            // SAFETY: it reads one word, and follows no pointer.
            match unsafe { id_of(indexes.as_ptr().cast()) } {
                index @ 1..WORDS => index as usize,
                _ => fatal("this build of MariaDB has an unknown layout of sessions"),
            }
        });
        // SAFETY: the session is this thread's, and the word is its id.
        unsafe {
            let id = next_id();
            self.0.cast::<u64>().add(*INDEX).write(id);
            id
        }
    }

    /// Whether both `foreign_key_checks` and `unique_checks` are off.
    pub fn skips_checks(self) -> bool {
        const BOTH: i64 = 1 << 26 | 1 << 27;
        // SAFETY: the session is this thread's.
        unsafe { test_options(self, BOTH) == BOTH }
    }

    /// Whether its transaction reads one snapshot throughout.
    pub fn repeats_reads(self) -> bool {
        const REPEATABLE_READ: c_int = 2;
        // SAFETY: the session is this thread's.
        unsafe { isolation(self) >= REPEATABLE_READ }
    }

    pub fn has_locked_tables(self) -> bool {
        const LOCK_TABLES: i64 = 1 << 21;
        // SAFETY: the session is this thread's.
        unsafe { test_options(self, LOCK_TABLES) != 0 }
    }
}
