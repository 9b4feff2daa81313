//! Shows in the writer's `pg_stat_activity` a long statement that the session runs on its replica (rule L64).

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use super::Flag;
use crate::sql::abi::Server;
use crate::version;

/// Ends with a zero. The server cuts off a partial character when it shows the text.
static TEXT: [AtomicU8; 4096] = [const { AtomicU8::new(0) }; 4096];
static IS_GIVEN: Flag = Flag::new();

/// The check hook of `sixfold.activity`.
pub(super) unsafe extern "C" fn on_set(
    value: *mut *mut c_char,
    _: *mut *mut c_void,
    _: c_int,
) -> bool {
    // SAFETY: the server passes the proposed value, null or terminated.
    let text = unsafe { (*value).as_ref().map_or(c"", |text| CStr::from_ptr(text)) };
    let bytes = text.to_bytes().iter().take(TEXT.len() - 1).chain(&[0]);
    TEXT.iter().zip(bytes).for_each(|(place, byte)| place.store(*byte, Relaxed));
    IS_GIVEN.set(!text.is_empty());
    true
}

/// Called before `ReadyForQuery`, when the server has just marked the session as idle.
pub(super) fn show(server: &Server) {
    if IS_GIVEN.take() {
        // SAFETY: the text is terminated, and the server copies it.
        unsafe {
            (server.pgstat_report_activity)(version::abi().running_state, TEXT.as_ptr().cast())
        };
    }
}
