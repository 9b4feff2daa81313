//! A client's session on a replica. `super_read_only` keeps it from changing data. This keeps it from controlling the
//! replay (`mysql` M12), and from being told a position or a lag that is not that of its rows (`mysql` M20).

use std::ffi::{CStr, c_int};
use std::sync::atomic::Ordering::Relaxed;

use super::events::{Refusal, Statement};
use super::session::{Session, is_among};
use crate::drain;
use crate::shim::Shim;

/// The number of the error with which `super_read_only` refuses a statement. Drivers take it to mean a replica.
const READ_ONLY: u32 = 1290;
/// Commands of the protocol.
const PING: c_int = 14;
const SEND_BINLOG: [c_int; 2] = [18, 30];

const CONTROLLING: &str = "binlog_base64_event change_master change_replication_filter slave_start slave_stop \
    start_group_replication stop_group_replication reset purge purge_before shutdown xa_prepare install_plugin \
    uninstall_plugin install_component uninstall_component create_server alter_server drop_server";
/// Outside a transaction, these end one that the writer has prepared.
const ENDING_XA: &str = "xa_commit xa_rollback";
const SHOWING_BINLOG: &str = "show_master_stat show_binlogs show_binlog_events";
const SHOWING_LAG: &str = "show_slave_stat";

const NOT_HERE: &CStr = c"The MySQL server is running with the --super-read-only option so it cannot execute this statement; \
    this is a replica, so use the writer endpoint";
const NO_BINLOG: &CStr = c"A replica has no binary log of its own; use the writer endpoint";
const LAG_IS_UNKNOWN: &CStr =
    c"This replica's lag is unknown at the moment; see information_schema.replica_host_status";

pub fn kinds() -> impl Iterator<Item = &'static str> {
    [CONTROLLING, ENDING_XA, SHOWING_BINLOG, SHOWING_LAG].into_iter()
}

pub fn state(session: Session) -> drain::State {
    drain::State {
        is_in_transaction: session.is_in_transaction(),
        repeats_reads: session.repeats_reads(),
        has_locked_tables: session.has_locked_tables(),
    }
}

pub fn begin_command(shim: &Shim, session: Session, command: c_int) -> Refusal {
    if command == PING {
        drain::on_ping(shim, state(session));
    }
    drain::begin_statement();
    SEND_BINLOG.contains(&command).then_some((READ_ONLY, NO_BINLOG))
}

pub fn begin_statement(shim: &Shim, session: Session, statement: Statement<'_>) -> Refusal {
    let is = |kinds| is_among(kinds, statement.kind);
    drain::note_statement(statement.kind == "begin", statement.text);
    let message = if is(CONTROLLING) || is(ENDING_XA) && !session.is_in_transaction() {
        NOT_HERE
    } else if is(SHOWING_BINLOG) {
        NO_BINLOG
    } else if is(SHOWING_LAG) && shim.board.is_lag_unknown.load(Relaxed) {
        LAG_IS_UNKNOWN
    } else {
        return None;
    };
    Some((READ_ONLY, message))
}
