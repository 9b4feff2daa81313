//! Makes the server refuse what would break durability, and say so by name (rule M4). This changes three things in the
//! server's memory, once, before its first session.

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_ulong, c_void};
use std::sync::OnceLock;

use mysql_seam::refusal::explain;

use crate::support::fatal;

/// Finds a system variable by name.
type FindVariable = unsafe extern "C" fn(*const c_char, usize) -> *mut u8;
/// Where a system variable has its flags in MariaDB 10.11, and the flag that makes `SET` refuse it.
const FLAGS_AT: usize = 0xb0;
const READ_ONLY: c_int = 0x400;

/// Gives an error (number, message, flags) to the session.
type Report = unsafe extern "C" fn(c_uint, *const c_char, c_ulong);
/// The flags of a note and of a warning.
const NOT_AN_ERROR: c_ulong = 0x400 | 0x800;

#[repr(C)]
struct Text {
    start: *const u8,
    length: usize,
}

/// The server's functions that [`report`] calls.
struct Server {
    report: Report,
    session: unsafe extern "C" fn() -> *mut c_void,
    statement: unsafe extern "C" fn(*mut c_void) -> *const Text,
}

static SERVER: OnceLock<Server> = OnceLock::new();

/// # Safety
/// As for [`interpose::symbol`].
unsafe fn required<T: Copy>(name: &CStr) -> T {
    // SAFETY: the caller's promise.
    let found = unsafe { interpose::symbol(name) };
    found.unwrap_or_else(|| fatal(&format!("this build of MariaDB does not export {name:?}")))
}

/// `locked` has the names of the variables that become read-only, separated by commas.
pub fn install(locked: &[u8]) {
    lock_variables(locked);
    // SAFETY: the types are those of MariaDB 10.11, and no session runs yet.
    unsafe {
        // The server refuses a DATA DIRECTORY that begins with the data directory's path. Now every path does.
        required::<*mut usize>(c"mysql_unpacked_real_data_home_len").write(0);
        let hook = required::<*mut Report>(c"error_handler_hook");
        let (session, statement) = (required(c"_current_thd"), required(c"thd_query_string"));
        SERVER.get_or_init(|| Server { report: hook.read(), session, statement });
        hook.write(report);
    }
}

/// The daemon tries to set each of these before it declares the server ready.
fn lock_variables(names: &[u8]) {
    // SAFETY: the mangled name fixes the signature.
    let find: FindVariable = unsafe { required(c"_Z19intern_find_sys_varPKcm") };
    let flags = |name: &[u8]| {
        // SAFETY: the name has this length. No session exists yet, so no plugin is being installed.
        let variable = unsafe { find(name.as_ptr().cast(), name.len()) };
        if variable.is_null() {
            fatal(&format!("the server has no variable {}", String::from_utf8_lossy(name)));
        }
        variable.wrapping_add(FLAGS_AT).cast::<c_int>()
    };
    // SAFETY: a variable is larger than the offset. Nothing is written unless known variables confirm the layout.
    unsafe {
        let is_read_only = |name: &str| flags(name.as_bytes()).read() & READ_ONLY != 0;
        if !["datadir", "port", "innodb_page_size"].into_iter().all(is_read_only)
            || ["autocommit", "sql_mode", "innodb_io_capacity"].into_iter().any(is_read_only)
        {
            fatal("this build of MariaDB has an unknown layout of system variables");
        }
        for name in names.split(|byte| *byte == b',') {
            *flags(name) |= READ_ONLY;
        }
    }
}

/// Changes only the wording of an error.
unsafe extern "C" fn report(code: c_uint, message: *const c_char, flags: c_ulong) {
    let Some(server) = SERVER.get() else { return };
    // SAFETY: the message is terminated, and only its own thread changes a session's statement.
    unsafe {
        let statement = || {
            let session = (server.session)();
            let text = if session.is_null() { None } else { (server.statement)(session).as_ref() };
            let text = text.filter(|text| !text.start.is_null());
            text.map_or(&[][..], |text| std::slice::from_raw_parts(text.start, text.length))
        };
        let is_error = flags & NOT_AN_ERROR == 0 && !message.is_null();
        let better = is_error.then(|| explain(code, CStr::from_ptr(message).to_bytes(), statement));
        let better = better.flatten().and_then(|text| CString::new(text).ok());
        (server.report)(code, better.as_deref().map_or(message, CStr::as_ptr), flags);
    }
}
