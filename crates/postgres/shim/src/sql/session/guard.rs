//! Makes a statement fail on a replica if the writer might have done something else (rule L62).
//!
//! The server calls every entry of `error_context_stack` for every error, before any handler sees it. An entry at
//! the bottom of that stack notes the errors that are a standby's own. From then on the transaction can neither send
//! a result nor commit, whatever a function's handler has made of the error.

use std::ffi::{CStr, c_char, c_void};
use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};

use pgwire::report::Report;

use super::{Flag, hooked, routing, send, settings};
use crate::sql::abi::{ANY_USER, ErrorContext, SUPERUSER, Server, ShowHook, Variable, error_code};

const READ_ONLY: [u8; 5] = *b"25006";
/// What a standby says to an unlogged table or serializable isolation, to a function that recovery excludes, and in a
/// conflict with replay. If such an error has another cause, the writer gives it too.
const OTHER_REFUSALS: [[u8; 5]; 4] = [*b"0A000", *b"55000", *b"40001", *b"40P01"];
/// `WHEN OTHERS` does not catch it.
const CANCELED: [u8; 5] = *b"57014";
/// `RELKIND_SEQUENCE` and `RELKIND_FOREIGN_TABLE`.
const SEQUENCE: u8 = b'S';
const FOREIGN_TABLE: u8 = b'f';

static WATCHER: ErrorContext = ErrorContext { previous: 0, callback: on_error, argument: 0 };
/// The setting `transaction_read_only`.
static READ_ONLY_SETTING: AtomicPtr<Variable> = AtomicPtr::new(std::ptr::null_mut());
static IS_ARMED: Flag = Flag::new();
static WAS_READ_ONLY_BY_DEFAULT: Flag = Flag::new();
/// The error that is being raised is this module's.
static IS_REFUSING: Flag = Flag::new();
/// There was a refusal, and no error has been sent since.
static IS_REFUSED: Flag = Flag::new();
/// This transaction was chained to one that was read-only by choice.
static IS_CHAINED: Flag = Flag::new();
/// The client's own `SHOW` is running.
pub(super) static IS_CLIENT_SHOWING: Flag = Flag::new();

/// Called before each `ReadyForQuery`, because an error empties the stack.
pub(super) fn arm(server: &Server, is_idle: bool) {
    if !IS_ARMED.get() {
        // Both were found before the server started.
        if let Some(found) = find_setting(server, c"transaction_read_only") {
            READ_ONLY_SETTING.store(std::ptr::from_ref(found).cast_mut(), Relaxed);
            // SAFETY: it is that setting, in the server's writable data.
            unsafe {
                if let Some(hook) = show_hook(server, READ_ONLY_SETTING.load(Relaxed)) {
                    hook.write(show_read_only);
                }
            }
        }
        IS_ARMED.set(true);
    }
    IS_CLIENT_SHOWING.set(false);
    // SAFETY: variables of the server, which is in its main loop and never writes to an entry of the stack.
    unsafe {
        if (*server.error_context_stack).is_null() {
            *server.error_context_stack = &raw const WATCHER;
        }
        if is_idle {
            IS_CHAINED.set(false);
            WAS_READ_ONLY_BY_DEFAULT.set(*server.DefaultXactReadOnly);
        }
    }
}

fn find_setting(server: &Server, name: &CStr) -> Option<&'static Variable> {
    settings::variables(server).iter().copied().find(|variable| settings::name(variable) == name)
}

/// Whether the server's table of settings is laid out and flagged as assumed.
pub fn knows_settings(server: &Server) -> bool {
    let flags = &crate::version::abi().setting_flags;
    let has = |setting: &Variable, context, flag| {
        setting.context == context
            && setting.flags & (flags.no_reset_all | flags.superuser_only) == flag
    };
    let is_read_only = |setting: &Variable| {
        // SAFETY: it is that setting.
        let hook = unsafe { show_hook(server, std::ptr::from_ref(setting).cast_mut()) };
        has(setting, ANY_USER, flags.no_reset_all) && hook.is_some()
    };
    find_setting(server, c"transaction_read_only").is_some_and(is_read_only)
        && find_setting(server, c"session_preload_libraries")
            .is_some_and(|setting| has(setting, SUPERUSER, flags.superuser_only))
}

/// Where the setting's show hook is.
///
/// # Safety
/// `setting` is `transaction_read_only`.
unsafe fn show_hook(server: &Server, setting: *mut Variable) -> Option<*mut ShowHook> {
    /// `config_generic` is shorter than this in every version. In `config_bool` it is followed by a pointer to the
    /// variable, the default, and the check, assign and show hooks.
    const GENERIC_WORDS_MAX: usize = 24;
    const SHOW_HOOK_AFTER_WORDS: usize = 4;
    let mut words = (0..GENERIC_WORDS_MAX).map(|at| setting.cast::<*const bool>().wrapping_add(at));
    // SAFETY: the caller's promise. The search ends at the pointer.
    let variable = words.find(|word| unsafe { word.read() } == server.XactReadOnly)?;
    Some(variable.wrapping_add(SHOW_HOOK_AFTER_WORDS).cast())
}

/// Queries and functions see the writer's value, or one that checks it before a write would skip that silently.
/// `SHOW` stays the replica's own, because drivers use it to tell the servers apart.
unsafe extern "C" fn show_read_only() -> *const c_char {
    let server = hooked().server;
    let is_writable =
        is_guarding(server) && !is_read_only_by_choice(server) && !IS_CLIENT_SHOWING.get();
    // SAFETY: a variable of the server.
    if unsafe { *server.XactReadOnly } && !is_writable { c"on".as_ptr() } else { c"off".as_ptr() }
}

/// Whether this is a replica, and the client has not asked for the replica's own answers.
fn is_guarding(server: &Server) -> bool {
    // SAFETY: it reads shared memory.
    IS_ARMED.get() && unsafe { (server.RecoveryInProgress)() } && !routing::is_replica_chosen()
}

/// Whether this transaction would be read-only on the writer too. A standby accepts no other value for the setting.
fn is_read_only_by_choice(server: &Server) -> bool {
    // SAFETY: null or a built-in setting, which is never freed; and a variable of the server.
    unsafe {
        READ_ONLY_SETTING.load(Relaxed).as_ref().is_some_and(|setting| !setting.stack.is_null())
            || IS_CHAINED.get()
            || WAS_READ_ONLY_BY_DEFAULT.get() && *server.DefaultXactReadOnly
    }
}

/// Called before `COMMIT` or `ROLLBACK`. `AND CHAIN` passes the access mode on without setting it.
pub(super) fn on_transaction_end(server: &Server, is_chained: bool) {
    IS_CHAINED.set(is_chained && is_read_only_by_choice(server));
}

unsafe extern "C" fn on_error(_: *mut c_void) {
    let server = hooked().server;
    // SAFETY: the server is finishing an error report.
    let code = unsafe { (server.geterrcode)() };
    let is_refusal = IS_REFUSING.take()
        || code == error_code(READ_ONLY) && !is_read_only_by_choice(server)
        || OTHER_REFUSALS.map(error_code).contains(&code);
    if !is_refusal || !is_guarding(server) {
        return;
    }
    // A function that tries again and again would never end.
    if IS_REFUSED.get() {
        // SAFETY: as above.
        unsafe { (server.errcode)(error_code(CANCELED)) };
    }
    IS_REFUSED.set(true);
}

/// Raises an error, unless this server may run `what`.
pub(super) fn refuse(server: &Server, what: &CStr) {
    const ENDING: &[u8] = b" must run on the writer\0";
    if !is_guarding(server) {
        return;
    }
    let mut text = [0; 64 + ENDING.len()];
    let name = what.to_bytes().iter().take(64);
    text.iter_mut().zip(name.chain(ENDING)).for_each(|(place, byte)| *place = *byte);
    IS_REFUSING.set(true);
    server.raise(READ_ONLY, CStr::from_bytes_until_nul(&text).unwrap_or(what));
}

/// Raises an error if a handler has caught a refusal.
pub(super) fn fail_if_refused(server: &Server) {
    if IS_REFUSED.get() {
        IS_REFUSING.set(true);
        server.raise(READ_ONLY, c"a function has tried what only the writer can do");
    }
}

/// Called before each error is sent.
pub(super) fn report() {
    if IS_REFUSED.take() {
        send(Report::NeedsWriter);
    }
}

/// A replica's copy of a sequence is ahead by the values that the writer has logged in advance. A foreign table may
/// read its host's files, and its handler passes no function hook.
pub(super) unsafe extern "C" fn on_relation(
    planner: *mut c_void,
    relation: u32,
    is_parent: bool,
    info: *mut c_void,
) {
    let hooked = hooked();
    // SAFETY: the planner calls this inside a transaction; its arguments are passed on.
    unsafe {
        match (hooked.server.get_rel_relkind)(relation) {
            SEQUENCE => refuse(hooked.server, c"a query of a sequence"),
            FOREIGN_TABLE => refuse(hooked.server, c"a query of a foreign table"),
            _ => {}
        }
        if let Some(next) = hooked.relation {
            next(planner, relation, is_parent, info);
        }
    }
}
