//! Sees each statement before it runs, also in stored programs and in replication, and refuses by name what the volume
//! cannot store (rule `mysql-refuses-by-name`).
//!
//! The text is read without parsing it, so this is no barrier. Behind it, the file calls and the log capture refuse the
//! effects themselves.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_ulong, c_void};
use std::sync::OnceLock;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use mywire::sql::{Token, tokens};

use crate::server::symbols::{functions, required};
use crate::sessions::refusals;
use crate::shim;

const NOT_SUPPORTED: c_uint = 1235;
/// The bit of a session's options for `sql_log_bin`.
const IS_LOGGED: i64 = 1 << 18;
/// The kinds of statements that make nothing durable except through the binary log.
const PLAIN: [&[u8]; 11] = [
    b"select",
    b"insert",
    b"insert_select",
    b"update",
    b"update_multi",
    b"delete",
    b"delete_multi",
    b"replace",
    b"replace_select",
    b"begin",
    b"commit",
];

const IMPORT: &CStr = c"Discarding or importing a tablespace is not supported: an import writes no redo for Sixfold to store; \
    load a dump instead";

/// The kind of a statement, words that follow each other in it, and the error.
const REFUSED: [(&[u8], &[&str], &CStr); 9] = [
    (b"alter_table", &["DISCARD IMPORT", "TABLESPACE PARTITION"], IMPORT),
    (b"import", &[], IMPORT),
    (b"flush", &["FOR", "EXPORT"], c"FLUSH TABLES FOR EXPORT is not supported: the files on this host are only a cache; use `sixfold export`"),
    (b"alter_instance", &["REDO_LOG"], c"Turning the redo log off or on is not supported: on Sixfold the redo log is the database"),
    (b"alter_instance", &["MASTER", "KEY"], ENCRYPTION),
    (b"alter_tablespace", &["ENCRYPTION"], ENCRYPTION),
    (b"clone", &[], c"CLONE is not supported; use `sixfold volume clone` or `sixfold export`"),
    (b"load", &["ALGORITHM", "=", "BULK"], c"LOAD DATA with ALGORITHM = BULK is not supported; remove the option"),
    (b"restart", &[], c"RESTART is not supported: Sixfold supervises the server; reboot the instance instead"),
];
const ENCRYPTION: &CStr =
    c"InnoDB's encryption is not supported: Sixfold's storage nodes must read the redo; give them \
    --master-key-file instead";
const PERSIST: &CStr = c"SET PERSIST is not supported: a server's settings are the cluster's parameters; use SET GLOBAL, or \
    `sixfold cluster modify --set`";

/// The audit interface's event for a statement.
#[repr(C)]
pub struct Event {
    when: c_int,
    status: c_int,
    connection: c_ulong,
    kind: c_int,
    text: *const u8,
    length: usize,
}

functions! {
    fn name_of_kind(kind: c_int) -> *const c_char = c"_Z22get_sql_command_string16enum_sql_command";
    fn test_options(session: *mut c_void, options: i64) -> i64 = c"thd_test_options";
    fn raise(code: c_uint, message: *const c_char, flags: c_int) = c"_Z10my_messagejPKci";
}

thread_local! {
    static IS_PLAIN: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread's statement is one whose commit, if it has one, ends with a sync of the binary log.
pub fn commits_through_binlog() -> bool {
    IS_PLAIN.get()
}

/// Each of `wanted` lists the keywords that may stand in its place, or is one symbol.
fn has_in_a_row(text: &[u8], wanted: &[&str]) -> bool {
    let is = |token: Token<'_>, wanted: &str| {
        token.is(wanted) || matches!(token, Token::Symbol(symbol) if [symbol] == wanted.as_bytes())
    };
    let all: Vec<_> = tokens(text).collect();
    wanted.is_empty()
        || all
            .windows(wanted.len())
            .any(|found| found.iter().zip(wanted).all(|(token, wanted)| is(*token, wanted)))
}

/// `PERSIST` is no reserved word, so it counts only where a scope can stand.
fn persists(text: &[u8]) -> bool {
    let all: Vec<_> = tokens(text).collect();
    all.windows(3).any(|found| match found {
        [before, scope, next] if scope.is("PERSIST PERSIST_ONLY") => match before {
            Token::Symbol(b'@') => *next == Token::Symbol(b'.'),
            _ => {
                (before.is("SET") || *before == Token::Symbol(b','))
                    && !matches!(next, Token::Symbol(_))
            }
        },
        _ => false,
    })
}

fn refusal(kind: &[u8], text: &[u8]) -> Option<&'static CStr> {
    if matches!(kind, b"set_option" | b"install_component") {
        return persists(text).then_some(PERSIST);
    }
    let applies = |(refused, words, _): &&(&[u8], &[&str], &CStr)| {
        *refused == kind && has_in_a_row(text, words)
    };
    REFUSED.iter().find(applies).map(|(.., message)| *message)
}

/// A result other than zero ends the statement.
pub unsafe extern "C" fn notify(session: *mut c_void, _class: c_int, event: *const Event) -> c_int {
    const TOP_LEVEL: c_int = 1;
    // SAFETY: the plugin asks for no other class of events. The server's names and texts outlive the call.
    unsafe {
        let event = &*event;
        let kind = CStr::from_ptr(name_of_kind(event.kind)).to_bytes();
        if event.when == TOP_LEVEL {
            IS_PLAIN.set(PLAIN.contains(&kind) && test_options(session, IS_LOGGED) != 0);
            refusals::end_statement();
        }
        let text = if event.text.is_null() {
            &[]
        } else {
            std::slice::from_raw_parts(event.text, event.length)
        };
        let Some(message) = refusal(kind, text) else { return 0 };
        if let Some(shim) = shim::get() {
            shim.board.hooks_seen.iter().for_each(|seen| seen.store(true, Relaxed));
        }
        raise(NOT_SUPPORTED, message.as_ptr(), 0);
    }
    1
}

/// Gives an error (number, message, flags) to the session.
type Report = unsafe extern "C" fn(c_uint, *const c_char, c_int);

static SERVER_REPORT: OnceLock<Report> = OnceLock::new();

/// From now on, a file call that was refused is reported with its reason. The server must have finished starting.
pub fn explain_errors() {
    // SAFETY: the server keeps the function in an atomic pointer, and does not change it while it runs.
    unsafe {
        let hook = required::<*mut Report>(c"error_handler_hook");
        SERVER_REPORT.get_or_init(|| hook.read());
        AtomicPtr::<c_void>::from_ptr(hook.cast()).store(report as *mut c_void, SeqCst);
    }
}

unsafe extern "C" fn report(code: c_uint, message: *const c_char, flags: c_int) {
    let better = refusals::take().and_then(|(code, text)| Some((code, CString::new(text).ok()?)));
    let (code, message) =
        better.as_ref().map_or((code, message), |(code, text)| (*code, text.as_ptr()));
    // SAFETY: the message outlives the call.
    unsafe { SERVER_REPORT.wait()(code, message, flags) };
}
