//! Fails a transaction whose commit record storage could not take, before that record is written (rule L90).
//!
//! All subtransactions are marked as committed by one record of the volume, which has four bytes for each.

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

use super::abi::{self, Server};

/// `XACT_EVENT_PRE_COMMIT` and `XACT_EVENT_PRE_PREPARE`.
const BEFORE_COMMIT: c_int = 5;
const BEFORE_PREPARE: c_int = 7;
const SUBTRANSACTIONS_MAX: c_int = 14_000_000;
/// `ERRCODE_PROGRAM_LIMIT_EXCEEDED`.
const LIMIT_EXCEEDED: [u8; 5] = *b"54000";

pub(super) fn hook(server: &Server) {
    // SAFETY: the callback has the signature of `XactCallback`.
    unsafe { (server.RegisterXactCallback)(on_transaction_event, null_mut()) };
}

unsafe extern "C" fn on_transaction_event(event: c_int, _: *mut c_void) {
    if event != BEFORE_COMMIT && event != BEFORE_PREPARE {
        return;
    }
    let Ok(server) = abi::server() else { return };
    let mut subtransactions = null_mut();
    // SAFETY: called inside a transaction. The array stays the server's, and is not read.
    if unsafe { (server.xactGetCommittedChildren)(&raw mut subtransactions) } > SUBTRANSACTIONS_MAX
    {
        server.raise(
            LIMIT_EXCEEDED,
            c"a transaction can have at most 14 million subtransactions that write; commit more often, or use fewer savepoints and exception blocks",
        );
    }
}
