//! Lets `pg_cancel_backend` and `pg_terminate_backend` on the writer reach a session that is on its replica (rule L63).
//!
//! A driver's cancel request sends the same signal as the first, and a shutdown the same as the second. So the caller
//! first sends one that PostgreSQL does not use and that other processes ignore.

use std::ffi::c_int;

use interpose::export;
use libc::pid_t;
use pgwire::report::Report;

use super::{Flag, HOOKED, hooked, send};
use crate::symbols;

const BEFORE_CANCEL: c_int = libc::SIGCONT;
const BEFORE_TERMINATION: c_int = libc::SIGWINCH;

static IS_CANCELED: Flag = Flag::new();
static IS_TERMINATED: Flag = Flag::new();

extern "C" fn on_signal(signal: c_int) {
    if signal == BEFORE_TERMINATION {
        return IS_TERMINATED.set(true);
    }
    IS_CANCELED.set(true);
    // SAFETY: it is meant for signal handlers. An idle backend then runs an empty transaction, whose end reports.
    unsafe { (hooked().server.HandleCatchupInterrupt)() };
}

pub(super) fn listen() {
    for signal in [BEFORE_CANCEL, BEFORE_TERMINATION] {
        // SAFETY: the handler only sets flags and the latch, and interrupted calls are restarted.
        unsafe { libc::signal(signal, on_signal as *const () as libc::sighandler_t) };
    }
}

/// Called after each commit.
pub(super) fn report_cancel() {
    if IS_CANCELED.take() {
        send(Report::Canceled);
        // SAFETY: no message is half written.
        unsafe { (hooked().transport.flush)() };
    }
}

/// Called when a transaction ends without a commit. A cancellation that found it idle must not hit a later statement.
pub(super) fn forget_cancel() {
    IS_CANCELED.set(false);
}

/// Called before each error is sent.
pub(super) fn report_termination() {
    // The cancellation has found a statement here.
    IS_CANCELED.set(false);
    if IS_TERMINATED.get() {
        send(Report::Terminated);
    }
}

fn send_signal(process: pid_t, signal: c_int) -> c_int {
    // SAFETY: no memory is involved.
    let send = |signal: c_int| unsafe { libc::syscall(libc::SYS_kill, process, signal) };
    // A timeout's handler signals its own process, and must not look up symbols.
    let is_from_session = || {
        process.unsigned_abs() != seam::sys::own_pid()
            && crate::process::instance().is_some()
            && symbols::database().is_some_and(|database| database != 0)
    };
    if signal == libc::SIGINT && is_from_session() {
        send(BEFORE_CANCEL);
    } else if signal == libc::SIGTERM && HOOKED.get().is_some() {
        send(BEFORE_TERMINATION);
    }
    c_int::try_from(send(signal)).unwrap_or(-1)
}

export! {
    fn kill (process: pid_t, signal: c_int) -> c_int = send_signal;
}
