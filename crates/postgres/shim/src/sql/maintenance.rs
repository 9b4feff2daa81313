//! Notices the statements that free space or analyze tables: they may use the reserve (rule L151), and their row counts
//! are logged (rule L153).

use std::ffi::{CStr, c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::Relaxed};

use super::abi::Server;
use super::row_counts;
use crate::reserve::{self, MAINTENANCE_BYTES, WHOLE_BYTES};
use crate::symbols::{self, Backend};

/// `XACT_EVENT_ABORT`, `XACT_EVENT_PRE_COMMIT` and `XACT_EVENT_PRE_PREPARE`.
const ABORT: c_int = 2;
const BEFORE_COMMIT: c_int = 5;
const BEFORE_PREPARE: c_int = 7;
/// `SUBXACT_EVENT_ABORT_SUB`.
const SUBTRANSACTION_ABORT: c_int = 2;

type SubtransactionCallback = unsafe extern "C" fn(c_int, u32, u32, *mut c_void);

/// The transaction's nesting level at the start of such a statement; zero outside one.
static LEVEL: AtomicI32 = AtomicI32::new(0);
/// Whether that statement may analyze tables.
static ANALYZES: AtomicBool = AtomicBool::new(false);
/// Whether this process is one of autovacuum's; it is looked up at its first commit.
static IS_AUTOVACUUM: OnceLock<bool> = OnceLock::new();

/// # Errors
/// The name of a symbol that the server lacks.
pub(super) fn hook(server: &Server) -> Result<(), &'static str> {
    reserve::share();
    row_counts::load().ok(); // `checks` has warned of what is missing
    // SAFETY: the signatures of `xact.h`.
    unsafe {
        let register: unsafe extern "C" fn(SubtransactionCallback, *mut c_void) =
            crate::worker::symbol("RegisterSubXactCallback\0")?;
        register(on_subtransaction_event, null_mut());
        (server.RegisterXactCallback)(on_transaction_event, null_mut());
    }
    Ok(())
}

/// Runs a utility statement with this command tag. One that it runs in turn keeps its allowance.
pub(super) fn run(tag: &CStr, statement: impl FnOnce()) {
    let (allowance, analyzes) = match tag.to_bytes() {
        b"VACUUM" | b"ANALYZE" => (MAINTENANCE_BYTES, true),
        b"CLUSTER" | b"REINDEX" => (MAINTENANCE_BYTES, false),
        tag if tag == b"TRUNCATE TABLE" || tag.starts_with(b"DROP ") => (WHOLE_BYTES, false),
        _ => return statement(),
    };
    if LEVEL.load(Relaxed) != 0 {
        return statement();
    }
    LEVEL.store(nesting_level(), Relaxed);
    ANALYZES.store(analyzes, Relaxed);
    reserve::allow(allowance);
    statement();
    if analyzes {
        row_counts::log_analyzed();
    }
    end_statement();
}

fn end_statement() {
    LEVEL.store(0, Relaxed);
    ANALYZES.store(false, Relaxed);
    reserve::allow(0);
}

fn nesting_level() -> c_int {
    // SAFETY: the function's signature.
    let level =
        unsafe { symbols::function::<extern "C" fn() -> c_int>(c"GetCurrentTransactionNestLevel") };
    level.map_or(1, |level| level())
}

unsafe extern "C" fn on_transaction_event(event: c_int, _: *mut c_void) {
    match event {
        ABORT => end_statement(),
        BEFORE_COMMIT | BEFORE_PREPARE => {
            row_counts::log_rewritten();
            let is_autovacuum = || symbols::backend() == Some(Backend::Vacuum);
            if ANALYZES.load(Relaxed) || *IS_AUTOVACUUM.get_or_init(is_autovacuum) {
                row_counts::log_analyzed();
            }
        }
        _ => {}
    }
}

/// An error has left the statement, unless a function that it called has caught it.
unsafe extern "C" fn on_subtransaction_event(event: c_int, _: u32, _: u32, _: *mut c_void) {
    let level = LEVEL.load(Relaxed);
    if event == SUBTRANSACTION_ABORT && level != 0 && nesting_level() <= level {
        end_statement();
    }
}
