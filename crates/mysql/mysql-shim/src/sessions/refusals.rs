//! Refuses table options that the volume cannot store, and names them in the server's errors (rule M4).

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_ulong};
use std::sync::OnceLock;

use mysql_seam::refusal::explain;
use mysql_seam::tables;

use super::{doubts, notes, peers};
use crate::server::symbols::{Session, required};
use crate::support::Outcome;

/// Gives an error (number, message, flags) to the session.
type Report = unsafe extern "C" fn(c_uint, *const c_char, c_ulong);
/// The flags of a note and of a warning.
const NOT_AN_ERROR: c_ulong = 0x400 | 0x800;

static SERVER_REPORT: OnceLock<Report> = OnceLock::new();

thread_local! {
    /// The table definition that this thread has created and not yet written: its descriptor and path.
    static DEFINITION: RefCell<Option<(c_int, Vec<u8>)>> = const { RefCell::new(None) };
    /// What takes the place of the file error that the server is about to report.
    static REFUSAL: Cell<Option<(u32, &'static str)>> = const { Cell::new(None) };
}

pub fn install() {
    // SAFETY: the types are those of every supported series, and no session runs yet.
    unsafe {
        // The server refuses a DATA DIRECTORY that begins with the data directory's path. Now every path does.
        required::<*mut usize>(c"mysql_unpacked_real_data_home_len").write(0);
        let hook = required::<*mut Report>(c"error_handler_hook");
        SERVER_REPORT.get_or_init(|| hook.read());
        hook.write(report);
    }
}

/// The errno for a file call that is refused for this reason.
pub fn refuse(code: u32, message: &'static str) -> c_int {
    REFUSAL.set(Some((code, message)));
    libc::EPERM
}

/// The reason for the last file call that this thread's statement was refused.
pub fn take() -> Option<(u32, &'static str)> {
    REFUSAL.take()
}

pub fn on_create(fd: c_int, path: &[u8]) {
    DEFINITION.set(path.ends_with(b".frm").then(|| (fd, path.to_vec())));
}

pub fn check_write(fd: c_int, bytes: &[u8]) -> Outcome<()> {
    let created = DEFINITION.with_borrow_mut(|last| last.take_if(|(created, _)| *created == fd));
    let refusal = created.and_then(|(_, path)| tables::refusal(&path, bytes));
    refusal.map_or(Ok(()), |(code, message)| Err(refuse(code, message)))
}

pub fn end_statement() {
    REFUSAL.set(None);
}

/// Changes the number and the wording of an error, and tells those who follow the statement. The only error that it
/// withholds is that of a `KILL` which succeeds on another server.
unsafe extern "C" fn report(code: c_uint, message: *const c_char, flags: c_ulong) {
    let Some(server_report) = SERVER_REPORT.get() else { return };
    // SAFETY: it is called only for an error, whose message is terminated.
    let said = || unsafe { CStr::from_ptr(message) }.to_bytes();
    let improve = |session: Session| match take() {
        Some((code, text)) => Some((code, CString::new(text).ok()?)),
        None => Some((code, CString::new(explain(code, said(), || session.statement())?).ok()?)),
    };
    let is_error = flags & NOT_AN_ERROR == 0 && !message.is_null();
    let failed = Session::current().filter(|_| is_error);
    let mut better = None;
    if let Some(session) = failed {
        match peers::kill_elsewhere(session, code, said()) {
            Some(Ok(())) => return session.succeed(),
            Some(Err(error)) => {
                better = CString::new(error.message).ok().map(|text| (error.code.into(), text));
            }
            None => {}
        }
        doubts::on_undo(session);
        notes::on_error(session, code);
    }
    let better = better.or_else(|| failed.and_then(improve));
    let (code, message) =
        better.as_ref().map_or((code, message), |(code, text)| (*code, text.as_ptr()));
    // SAFETY: the message outlives the call.
    unsafe { server_report(code, message, flags) };
}
