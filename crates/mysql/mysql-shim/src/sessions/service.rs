//! The daemon's sessions. They run on threads of this library through the server's SQL service for plugins, so they need
//! no account, connection slot or pool thread, and users can neither see nor kill them (rule M14).

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_uint, c_ulong, c_void};
use std::io;
use std::os::unix::net::UnixStream;
use std::ptr::null_mut;
use std::slice;
use std::sync::atomic::{Ordering::Acquire, fence};

use mysql_seam::peers::Caller;
use mywire::packet::ServerError;
use mywire::server::{Column, Reply};

use super::generated;
use super::phase::{self, Phase};
use crate::admin_socket::{self, Sql};
use crate::server::accounts;
use crate::server::symbols::{Session, functions, required, version};
use crate::shim::Shim;
use crate::support::spawn;

type Handle = *mut c_void;

/// A column in the client library's form.
#[repr(C)]
struct Field {
    names: [*const c_char; 7],
    widths: [c_ulong; 2],
    name_lengths: [c_uint; 7],
    flags: c_uint,
    decimals: c_uint,
    collation: c_uint,
    kind: c_uint,
    extension: Handle,
}

functions! {
    fn begin_thread() -> c_char = c"my_thread_init";
    fn end_thread() = c"my_thread_end";
    fn allocate(handle: Handle) -> Handle = c"server_mysql_init";
    fn connect(handle: Handle) -> Handle = c"mysql_real_connect_local";
    fn disconnect(handle: Handle) = c"server_mysql_close";
    fn execute(handle: Handle, text: *const u8, length: c_ulong) -> c_int = c"server_mysql_real_query";
    fn error_code(handle: Handle) -> c_uint = c"server_mysql_errno";
    fn error_message(handle: Handle) -> *const c_char = c"server_mysql_error";
    fn affected_rows(handle: Handle) -> u64 = c"server_mysql_affected_rows";
    fn take_result(handle: Handle) -> Handle = c"server_mysql_store_result";
    fn free_result(result: Handle) = c"server_mysql_free_result";
    fn field_count(result: Handle) -> c_uint = c"server_mysql_num_fields";
    fn fields(result: Handle) -> *const Field = c"server_mysql_fetch_fields";
    fn next_row(result: Handle) -> *const *const u8 = c"server_mysql_fetch_row";
    fn lengths(result: Handle) -> *const usize = c"server_mysql_fetch_lengths";
    fn set_current(session: Option<Session>) = c"_Z15set_current_thdP3THD";
    fn end_statement(session: Session) = c"_ZN3THD13end_statementEv";
    fn reset(session: Session, clears_error: bool) = c"_ZN3THD22reset_for_next_commandEb";
}

thread_local! {
    static IS_SERVICE: Cell<bool> = const { Cell::new(false) };
    /// The service makes its session current only while a statement runs.
    static SESSION: Cell<Option<Session>> = const { Cell::new(None) };
}

pub fn is_this_thread() -> bool {
    IS_SERVICE.get()
}

/// Called by the hooks on this thread.
pub fn learn(session: Session) {
    SESSION.set(Some(session));
}

fn is_set(flag: &CStr) -> bool {
    // SAFETY: the first byte of a boolean or of a small number.
    unsafe { required::<*const u8>(flag).read_volatile() != 0 }
}

fn is_stopping() -> bool {
    is_set(c"abort_loop")
}

/// Serves the socket once the server has started.
pub fn start(shim: &'static Shim) {
    spawn(move || {
        while !is_set(c"mysqld_server_started") {
            ipc::sys::sleep(2);
        }
        // The server's state is read only after its flag.
        fence(Acquire);
        in_session(|handle| {
            // SAFETY: the handle is this thread's.
            let execute = |sql: &str| unsafe { query(handle, sql.as_bytes()) };
            generated::learn(shim, &|sql| {
                let value = match execute(sql) {
                    Reply::Rows(_, rows) => rows.into_iter().flatten().next().flatten(),
                    Reply::Done(_) => None,
                    _ => return None,
                };
                Some((SESSION.get()?, value.and_then(|bytes| String::from_utf8(bytes).ok())))
            });
        });
        admin_socket::accept_all(shim, run)
    });
}

fn run(shim: &Shim, socket: UnixStream) {
    if !is_stopping() {
        // An error means that the client has gone.
        in_session(|handle| {
            _ = admin_socket::serve(shim, &socket, version(), &mut Local { shim, handle })
        });
    }
}

/// Once on a thread.
fn in_session(work: impl FnOnce(Handle)) {
    IS_SERVICE.set(true);
    phase::replace(Phase::Running);
    // SAFETY: the calls are in the order that the service asks for, and the handle stays on this thread.
    unsafe {
        begin_thread();
        let handle = connect(allocate(null_mut()));
        query(handle, mysql_seam::SESSION_SETTINGS.as_bytes());
        // The service gives every session the id 0, so their temporary tables would share files. A server whose hooks have
        // not shown the session is refused at its start.
        let id = SESSION.get().map_or(0, Session::assign_id);
        query(handle, format!("SET sql_log_bin = 1, pseudo_thread_id = {id}").as_bytes());
        work(handle);
        if !is_stopping() {
            disconnect(handle);
        }
        end_thread();
    }
}

/// This thread's connection.
struct Local<'a> {
    shim: &'a Shim,
    handle: Handle,
}

impl Sql for Local<'_> {
    fn is_stopping(&self) -> bool {
        is_stopping()
    }

    fn run(&mut self, text: &[u8]) -> Vec<Reply> {
        let (mut statements, mut replies) = (mywire::sql::statements(text), Vec::new());
        statements.extend(statements.is_empty().then_some(&b"DO 0"[..]));
        for statement in statements {
            // SAFETY: the handle is this thread's.
            replies.push(unsafe { query(self.handle, statement) });
            if let Some(Reply::Error(_)) = replies.last() {
                break;
            }
        }
        replies
    }

    fn last_command(&mut self, command: &[u8]) -> Option<io::Result<Reply>> {
        let request =
            command.strip_prefix(&[Caller::COMMAND]).filter(|_| self.shim.setup.is_replica)?;
        // SAFETY: the handle is this thread's.
        Some(
            unsafe { query_as_caller(self.handle, request) }
                .ok_or(io::ErrorKind::InvalidData.into()),
        )
    }
}

/// Runs a statement for a client of another server of this replica. The session must end afterwards.
///
/// # Safety
/// `handle` is this thread's connection.
unsafe fn query_as_caller(handle: Handle, request: &[u8]) -> Option<Reply> {
    let (caller, statement) = Caller::decode(request)?;
    // SAFETY: the caller's promise.
    accounts::act_as(SESSION.get()?, caller, || unsafe { query(handle, statement) })
}

/// # Safety
/// `handle` is this thread's connection.
unsafe fn query(handle: Handle, statement: &[u8]) -> Reply {
    // SAFETY: the caller's promise.
    unsafe {
        // The service leaves out what the server does between a client's statements.
        if let Some(session) = SESSION.get() {
            set_current(Some(session));
            end_statement(session);
            reset(session, true);
            set_current(None);
        }
        let has_failed = execute(handle, statement.as_ptr(), statement.len() as c_ulong) != 0;
        let result = if has_failed { null_mut() } else { take_result(handle) };
        if !result.is_null() {
            let rows = read(result);
            free_result(result);
            return rows;
        }
        if !has_failed && error_code(handle) == 0 {
            return Reply::Done(affected_rows(handle));
        }
        let message = CStr::from_ptr(error_message(handle)).to_string_lossy().into_owned();
        Reply::Error(ServerError { code: error_code(handle) as u16, message })
    }
}

/// # Safety
/// `result` is a stored result set.
unsafe fn read(result: Handle) -> Reply {
    // SAFETY: the fields, each row and its lengths have `count` entries.
    unsafe {
        let count = field_count(result) as usize;
        let describe = |field: &Field| {
            let mut column = Column::new(CStr::from_ptr(field.names[0]).to_bytes());
            column.kind = field.kind as u8;
            column.collation = field.collation as u16;
            column.flags = field.flags as u16;
            column
        };
        let columns = slice::from_raw_parts(fields(result), count).iter().map(describe).collect();
        let copy = |(start, length): (&*const u8, &usize)| {
            (!start.is_null()).then(|| slice::from_raw_parts(*start, *length).to_vec())
        };
        let rows = std::iter::repeat_with(|| next_row(result))
            .take_while(|row| !row.is_null())
            .map(|row| {
                let lengths = slice::from_raw_parts(lengths(result), count);
                slice::from_raw_parts(row, count).iter().zip(lengths).map(copy).collect()
            });
        Reply::Rows(columns, rows.collect())
    }
}
