//! A short-lived background worker that runs the daemon's SQL in one database (rule L52).
//!
//! It connects to the daemon first, so the daemon sees the connection close if anything fails. The reason is then in
//! the server's log.

use std::ffi::{CStr, c_int};

use seam::{socket, sql};

use super::abi::{self, ANY_USER};
use super::cleanup;
use crate::process;

/// `BGWORKER_BYPASS_ALLOWCONN`, for `template0`.
const EVEN_IF_CLOSED: u32 = 1;
/// `PGC_S_OVERRIDE`: above the settings of the database and the role.
const OVERRIDE: c_int = 10;
const SESSION: [(&CStr, &CStr); 5] = [
    (c"role", c"none"),
    (c"search_path", c"pg_catalog, pg_temp"),
    (c"default_transaction_read_only", c"off"),
    (c"default_transaction_isolation", c"read committed"),
    (c"lock_timeout", c"2s"),
];

#[unsafe(no_mangle)]
extern "C" fn sixfold_script_main(database: usize) {
    let Ok(server) = abi::server() else { return };
    let Some(fd) = process::instance().and_then(|at| socket::connect_to(&at.script_socket()).ok())
    else {
        return;
    };
    // SAFETY: a background worker's usual start and transaction. Without a role it is the bootstrap superuser.
    unsafe {
        cleanup::end_only_where_safe();
        (server.BackgroundWorkerUnblockSignals)();
        (server.BackgroundWorkerInitializeConnectionByOid)(database as u32, 0, EVEN_IF_CLOSED);
        for (name, value) in SESSION {
            (server.SetConfigOption)(name.as_ptr(), value.as_ptr(), ANY_USER, OVERRIDE);
        }
        (server.SetCurrentStatementStartTimestamp)();
        (server.StartTransactionCommand)();
        let Some(script) = server.receive_text(fd) else { return };
        (server.SPI_connect)();
        (server.PushActiveSnapshot)((server.GetTransactionSnapshot)());
        if (server.SPI_execute)(script.as_ptr(), false, 0) < 0 {
            return;
        }
        (server.SPI_finish)();
        (server.PopActiveSnapshot)();
        (server.CommitTransactionCommand)();
        let result = (server.GetConfigOption)(c"sixfold.script_result".as_ptr(), true, false);
        let result = if result.is_null() { c"" } else { CStr::from_ptr(result) };
        // A daemon that got no answer tries again.
        if sql::send_text(fd, result.to_bytes()).is_ok() {
            cleanup::serve(server, fd);
        }
    }
}
