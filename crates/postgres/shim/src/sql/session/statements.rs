//! What a utility statement needs, at any depth (rule L62). One that is not named here needs the writer.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null;

use pgwire::report::Report;

use super::state::{self, Need};
use super::{guard, hooked, send};
use crate::sql::abi::Server;
use crate::version;

/// `PROCESS_UTILITY_TOPLEVEL`.
const TOP_LEVEL: c_int = 0;
/// Offsets of `name` in `VariableSetStmt` and `DeallocateStmt`, `options` in `DeclareCursorStmt`, and `relation` and
/// `filename` in `CopyStmt`.
const NAME_AT: usize = 8;
const CURSOR_OPTIONS_AT: usize = 16;
const RELATION_AT: usize = 8;
const FILE_NAME_AT: usize = 40;
/// Offsets of `savepoint_name` and `chain` in `TransactionStmt`.
const SAVEPOINT_AT: usize = 16;
const CHAIN_AT: usize = 32;
/// `CURSOR_OPT_HOLD`.
const WITH_HOLD: c_int = 0x20;
/// `AccessShareLock`, which `COPY TO` takes too.
const ACCESS_SHARE: c_int = 1;
/// `RVR_MISSING_OK`.
const MISSING_OK: u32 = 1;
/// `RELPERSISTENCE_PERMANENT`.
const PERMANENT: u8 = b'p';

/// # Safety
/// The struct has a string, or null, at this offset.
unsafe fn text_at<'a>(node: *const c_void, offset: usize) -> Option<&'a CStr> {
    // SAFETY: the caller's promise.
    unsafe {
        let text = node.byte_add(offset).cast::<*const c_char>().read();
        (!text.is_null()).then(|| CStr::from_ptr(text))
    }
}

/// Whether this is a standby, which lacks the rows of the table to copy. No planner is there to notice that.
///
/// # Safety
/// `node` is a `CopyStmt`, inside a transaction.
unsafe fn lacks_rows(server: &Server, node: *const c_void) -> bool {
    // SAFETY: the caller's promise. The lock keeps the table from being dropped between the two look-ups.
    unsafe {
        let name = node.byte_add(RELATION_AT).cast::<*const c_void>().read();
        if name.is_null() || !(server.RecoveryInProgress)() {
            return false;
        }
        let table =
            (server.RangeVarGetRelidExtended)(name, ACCESS_SHARE, MISSING_OK, null(), null());
        table != 0 && (server.get_rel_persistence)(table) != PERMANENT
    }
}

/// # Safety
/// `node` is a statement with this command tag, inside a transaction.
unsafe fn need(server: &Server, tag: &[u8], node: *const c_void, is_top_level: bool) -> Need {
    // SAFETY: the caller's promise; each tag belongs to one kind of struct.
    unsafe {
        match tag {
            b"BEGIN" | b"START TRANSACTION" | b"COMMIT" | b"ROLLBACK" | b"SAVEPOINT"
            | b"RELEASE" | b"SET CONSTRAINTS" | b"SHOW" | b"EXPLAIN" | b"FETCH" | b"MOVE"
            | b"UNLISTEN" | b"DISCARD PLANS" | b"CALL" => Need::Nothing,
            b"SET" | b"RESET" => match text_at(node, NAME_AT).map(CStr::to_bytes) {
                Some(b"TRANSACTION SNAPSHOT") => Need::Writer,
                Some(b"seed") => Need::Session,
                _ => Need::Settings,
            },
            b"DISCARD ALL" | b"CLOSE CURSOR" | b"CLOSE CURSOR ALL" | b"DO" => Need::Settings,
            b"DECLARE CURSOR"
                if node.byte_add(CURSOR_OPTIONS_AT).cast::<c_int>().read() & WITH_HOLD == 0 =>
            {
                Need::Nothing
            }
            b"COPY" if text_at(node, FILE_NAME_AT).is_none() && !lacks_rows(server, node) => {
                Need::Nothing
            }
            // The proxy sees these coming, and gives a replica the name first.
            b"DEALLOCATE" | b"DEALLOCATE ALL" if is_top_level => Need::Nothing,
            b"EXECUTE" if state::has_state() => Need::Nothing,
            b"PREPARE" | b"LISTEN" | b"LOAD" => Need::Session,
            _ => Need::Writer,
        }
    }
}

pub(super) unsafe extern "C" fn on_utility(
    statement: *mut c_void,
    text: *const c_char,
    is_read_only: bool,
    context: c_int,
    parameters: *mut c_void,
    environment: *mut c_void,
    receiver: *mut c_void,
    completion: *mut c_void,
) {
    let (server, next) = (hooked().server, hooked().utility);
    // SAFETY: the server's own arguments are passed on. A tag's name is static, and the statement outlasts the call.
    unsafe {
        let node = statement.byte_add(version::abi().utility_at).cast::<*mut c_void>().read();
        let tag = CStr::from_ptr((server.GetCommandTagName)((server.CreateCommandTag)(node)));
        state::admit(server, need(server, tag.to_bytes(), node, context == TOP_LEVEL), tag);
        if [c"COMMIT", c"ROLLBACK"].contains(&tag) && text_at(node, SAVEPOINT_AT).is_none() {
            guard::on_transaction_end(server, node.byte_add(CHAIN_AT).cast::<bool>().read());
        }
        guard::IS_CLIENT_SHOWING.set(tag == c"SHOW" && context == TOP_LEVEL);
        next(statement, text, is_read_only, context, parameters, environment, receiver, completion);
        guard::IS_CLIENT_SHOWING.set(false);
        match tag.to_bytes() {
            b"DEALLOCATE" => report_deallocated(server, text_at(node, NAME_AT).unwrap_or_default()),
            b"DEALLOCATE ALL" => send(Report::DeallocatedAll),
            b"DISCARD ALL" => {
                state::on_discarded();
                send(Report::DeallocatedAll);
                send(Report::Discarded);
            }
            _ => {}
        }
    }
}

fn report_deallocated(server: &Server, name: &CStr) {
    let length = c_int::try_from(name.count_bytes()).unwrap_or(0);
    // SAFETY: it returns its argument or another terminated string.
    let name = unsafe { CStr::from_ptr((server.pg_server_to_client)(name.as_ptr(), length)) };
    send(Report::Deallocated(name.to_bytes()));
}
