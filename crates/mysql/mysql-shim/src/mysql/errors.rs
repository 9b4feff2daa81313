//! Reports errors, and sees those that the server reports.

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::sync::OnceLock;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::SeqCst;

use super::peers;
use crate::server::symbols::{functions, required};
use crate::sessions::refusals;

/// Gives an error (number, message, flags) to the session.
type Report = unsafe extern "C" fn(c_uint, *const c_char, c_int);

static SERVER_REPORT: OnceLock<Report> = OnceLock::new();

functions! {
    fn give_to_session(code: c_uint, message: *const c_char, flags: c_int) = c"_Z10my_messagejPKci";
}

/// Fails this thread's statement.
pub fn raise(code: u32, message: &CStr) {
    // SAFETY: the message outlives the call.
    unsafe { give_to_session(code, message.as_ptr(), 0) };
}

/// From now on, a file call that was refused is reported with its reason. The server must have finished starting.
pub fn install() {
    // SAFETY: the server keeps the function in an atomic pointer, and does not change it while it runs.
    unsafe {
        let hook = required::<*mut Report>(c"error_handler_hook");
        SERVER_REPORT.get_or_init(|| hook.read());
        AtomicPtr::<c_void>::from_ptr(hook.cast()).store(report as *mut c_void, SeqCst);
    }
}

/// The only error that it withholds is that of a `KILL` which succeeds on another server. The client is then told of
/// success.
unsafe extern "C" fn report(code: c_uint, message: *const c_char, flags: c_int) {
    // SAFETY: a message is terminated.
    let said = if message.is_null() { &[] } else { unsafe { CStr::from_ptr(message) }.to_bytes() };
    let better = match peers::kill_elsewhere(code, said) {
        Some(Ok(())) => return,
        Some(Err(error)) => Some((error.code.into(), error.message)),
        None => refusals::take().map(|(code, text)| (code, text.to_owned())),
    };
    let better = better.and_then(|(code, text)| Some((code, CString::new(text).ok()?)));
    let (code, message) =
        better.as_ref().map_or((code, message), |(code, text)| (*code, text.as_ptr()));
    // SAFETY: the message outlives the call.
    unsafe { SERVER_REPORT.wait()(code, message, flags) };
}
