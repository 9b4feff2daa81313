//! A snapshot at a known place of the binary log, which MySQL has no statement for (`mysql` M23).
//!
//! It takes the lock with which the server begins a new binary log, and like the server waits until the transactions that are
//! in the log have been committed. So commits pause for as long as one of them takes.

use std::ffi::c_void;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::SeqCst;

use super::session::Session;
use crate::server::symbols::{functions, required};
use crate::shim::Shim;

const COMMITTED_WITHIN_MS: u64 = 200;
/// The server's state of its binary log has fewer words of 32 bits.
const LOG_WORDS_MAX: usize = 1 << 14;

/// What the server locks a log through: two words of its own, and the log.
type Lock = [*mut c_void; 3];

functions! {
    fn lock(log: &Lock) = c"_ZN27Log_resource_binlog_wrapper4lockEv";
    fn unlock(log: &Lock) = c"_ZN27Log_resource_binlog_wrapper6unlockEv";
    fn count_in(log: *mut u64, session: Session) = c"_ZN13MYSQL_BIN_LOG13inc_prep_xidsEP3THD";
    fn count_out(log: *mut u64, session: Session) = c"_ZN13MYSQL_BIN_LOG13dec_prep_xidsEP3THD";
}

/// Where the server counts the transactions that are in the log and not yet committed. Releases differ in that, so one is
/// counted in an empty log.
fn place_of_count(session: Session) -> Option<usize> {
    let mut empty = vec![0u64; LOG_WORDS_MAX / 2];
    // SAFETY: the buffer is larger than a log's state, and all zeros are an unlocked mutex. The session has no transaction.
    unsafe {
        count_in(empty.as_mut_ptr(), session);
        let words = std::slice::from_raw_parts(empty.as_ptr().cast::<i32>(), LOG_WORDS_MAX);
        let place = words.iter().position(|word| *word == 1);
        count_out(empty.as_mut_ptr(), session);
        place
    }
}

/// Runs `begin` while the tables have exactly the transactions of the binary log. Returns its result, and the log's number
/// and length, or `None` if there is no log or a commit takes too long.
pub fn at_end_of_log<T>(
    shim: &Shim,
    session: Session,
    begin: impl FnOnce() -> T,
) -> Option<(T, (u64, u64))> {
    shim.stream.binlog_end()?;
    // SAFETY: the log lives as long as the server, has its count at that place, and is unlocked on this thread.
    unsafe {
        let log: *mut c_void = required(c"mysql_bin_log");
        let uncommitted = AtomicI32::from_ptr(log.cast::<i32>().add(place_of_count(session)?));
        let handle = [std::ptr::null_mut(), std::ptr::null_mut(), log];
        lock(&handle);
        let deadline = ipc::sys::uptime() + COMMITTED_WITHIN_MS;
        while uncommitted.load(SeqCst) > 0 && ipc::sys::uptime() < deadline {
            std::thread::sleep(std::time::Duration::from_micros(100));
        }
        let end = shim.stream.binlog_end().filter(|_| uncommitted.load(SeqCst) == 0);
        let result = end.map(|end| (begin(), end));
        unlock(&handle);
        result
    }
}
