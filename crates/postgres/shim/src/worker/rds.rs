//! The parameters that Amazon RDS adds to PostgreSQL (rule L111).

use std::ffi::{c_char, c_int};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::abi::{Port, Server};
use crate::symbols;

/// `PGC_POSTMASTER` and `PGC_SIGHUP`.
const AT_START: c_int = 1;
const AT_RELOAD: c_int = 2;

static FORCES_TLS: AtomicBool = AtomicBool::new(false);
/// The daemon sets `wal_level` by it.
static IS_LOGICAL: AtomicBool = AtomicBool::new(false);

/// Called in the postmaster, as if from `shared_preload_libraries`.
pub(super) fn define(server: &Server) {
    for (name, description, value, context) in [
        (
            c"rds.force_ssl",
            c"Refuses TCP connections that are not encrypted.",
            &FORCES_TLS,
            AT_RELOAD,
        ),
        (c"rds.logical_replication", c"Sets wal_level to logical.", &IS_LOGICAL, AT_START),
    ] {
        let (define, more) = (server.DefineCustomBoolVariable, std::ptr::null());
        // SAFETY: the strings and the variable last as long as the process, and there are no hooks.
        unsafe {
            define(
                name.as_ptr(),
                description.as_ptr(),
                more,
                value.as_ptr(),
                false,
                context,
                0,
                0,
                0,
                0,
            )
        };
    }
}

/// Ends a TCP connection that `rds.force_ssl` forbids.
///
/// # Safety
/// `port` is the server's own connection.
pub(super) unsafe fn require_encryption(port: *mut Port) {
    if !FORCES_TLS.load(Relaxed) {
        return;
    }
    // SAFETY: these functions' signatures. A server that was built without TLS or GSSAPI lacks them.
    let is_encrypted = unsafe {
        let tls = symbols::function::<unsafe extern "C" fn(*mut Port) -> *const c_char>(
            c"be_tls_get_version",
        );
        let gss =
            symbols::function::<unsafe extern "C" fn(*mut Port) -> bool>(c"be_gssapi_get_enc");
        tls.is_some_and(|version| !version(port).is_null()) || gss.is_some_and(|is_on| is_on(port))
    };
    if !is_encrypted {
        crate::sql::end_session(
            *b"28000",
            c"rds.force_ssl refuses a connection with no encryption; use sslmode=require",
        );
    }
}
