//! The daemon's sessions in MySQL. They run on threads of this library through the server's session service for plugins,
//! so they need no account and are not held to `max_connections` (`mysql` M14).

use std::ffi::{CStr, c_char, c_int, c_uint, c_ulong, c_void};
use std::io;
use std::os::unix::net::UnixStream;
use std::ptr::{null, null_mut};
use std::sync::atomic::Ordering::SeqCst;

use mysql_seam::SNAPSHOT_AT_END_OF_LOG;
use mysql_seam::peers::Caller;
use mywire::packet::ServerError;
use mywire::server::{Column, Reply};

use super::{errors, generated, peers, plugins, snapshot};
use crate::admin_socket::{self, Sql};
use crate::server::symbols::{functions, required};
use crate::shim::{self, Shim};
use crate::support::{fatal, spawn};

type Handle = *mut c_void;

const QUERY: c_int = 3;
const AS_TEXT: c_int = 1;
/// Protocol 4.1, and several statements and results.
const CAPABILITIES: c_ulong = 0x200 | 0x1_0000 | 0x2_0000;
/// The global values are the user's.
const SETTINGS: &[u8] = b"SET NAMES utf8mb4, sql_mode = '', autocommit = 1, completion_type = 0, transaction_read_only = 0, \
    max_execution_time = 0, sql_big_selects = 1, sql_safe_updates = 0, sql_select_limit = 18446744073709551615, \
    sql_log_off = 1, sql_require_primary_key = 0, default_storage_engine = InnoDB, default_tmp_storage_engine = InnoDB";

#[repr(C)]
struct Query {
    text: *const u8,
    length: c_uint,
    parameters: [usize; 2],
}

#[repr(C)]
struct Field {
    /// Database, table, original table, column, original column.
    names: [*const c_char; 5],
    length: c_ulong,
    collation: c_uint,
    flags: c_uint,
    decimals: c_uint,
    kind: c_uint,
}

/// What the server calls with a statement's outcome. Each function is first given the [`Outcome`], and ignores any
/// arguments after those that it declares.
#[repr(C)]
struct Callbacks {
    begin_columns: extern "C" fn(&mut Outcome) -> c_int,
    column: unsafe extern "C" fn(&mut Outcome, &Field) -> c_int,
    end_columns: *const c_void,
    begin_row: extern "C" fn(&mut Outcome) -> c_int,
    end_and_abort_row: [*const c_void; 2],
    capabilities: extern "C" fn(&mut Outcome) -> c_ulong,
    null: extern "C" fn(&mut Outcome) -> c_int,
    integer: extern "C" fn(&mut Outcome, i64) -> c_int,
    long_integer: extern "C" fn(&mut Outcome, i64, c_uint) -> c_int,
    /// For decimals, doubles, dates, times and timestamps.
    other_types: [extern "C" fn(&mut Outcome) -> c_int; 5],
    text: unsafe extern "C" fn(&mut Outcome, *const u8, usize) -> c_int,
    done: extern "C" fn(&mut Outcome, c_uint, c_uint, u64),
    error: unsafe extern "C" fn(&mut Outcome, c_uint, *const c_char),
    shutdown_and_is_alive: [*const c_void; 2],
}

functions! {
    fn is_available() -> c_int = c"_Z31srv_session_server_is_availablev";
    fn begin_thread(plugin: Handle) -> c_int = c"_Z23srv_session_init_threadPKv";
    fn end_thread() = c"_Z25srv_session_deinit_threadv";
    fn open(on_error: Handle, context: Handle, ignores_limit: bool) -> Handle = c"_Z25srv_session_open_internalPFvPvjPKcES_b";
    fn close(session: Handle) -> c_int = c"_Z17srv_session_closeP11Srv_session";
    fn thread_of(session: Handle) -> super::session::Session = c"_Z24srv_session_info_get_thdP11Srv_session";
    fn privileges_of(thread: super::session::Session, privileges: &mut Handle) -> bool = c"_Z24thd_get_security_contextP3THDPP16Security_context";
    fn grant_everything(privileges: Handle, user: *const c_char, host: *const c_char) = c"_ZN16Security_context11skip_grantsEPKcS1_";
    fn assign_user(privileges: Handle, name: *const c_char, length: usize) = c"_ZN16Security_context11assign_userEPKcm";
    fn audit(thread: super::session::Session) = c"_Z27mysql_audit_enable_auditingP3THD";
    fn run_command(
        session: Handle, command: c_int, query: &Query, charset: Handle, callbacks: &Callbacks, form: c_int, outcome: &mut Outcome
    ) -> c_int = c"_Z27command_service_run_commandP11Srv_session19enum_server_commandPK8COM_DATAPK12CHARSET_INFOPK22st_command_service_cbs17cs_text_or_binaryPv";
}

#[derive(Default)]
struct Outcome {
    replies: Vec<Reply>,
    /// The result set that is arriving.
    columns: Vec<Column>,
    rows: Vec<Vec<Option<Vec<u8>>>>,
}

impl Outcome {
    extern "C" fn begin_columns(&mut self) -> c_int {
        (self.columns, self.rows) = (Vec::new(), Vec::new());
        0
    }

    unsafe extern "C" fn column(&mut self, field: &Field) -> c_int {
        // SAFETY: the name is terminated.
        let mut column = Column::new(unsafe { CStr::from_ptr(field.names[3]) }.to_bytes());
        (column.kind, column.collation, column.flags) =
            (field.kind as u8, field.collation as u16, field.flags as u16);
        self.columns.push(column);
        0
    }

    extern "C" fn begin_row(&mut self) -> c_int {
        self.rows.push(Vec::new());
        0
    }

    extern "C" fn capabilities(&mut self) -> c_ulong {
        CAPABILITIES
    }

    fn push(&mut self, value: Option<Vec<u8>>) -> c_int {
        self.rows.last_mut().map(|row| row.push(value)).map_or(1, |()| 0)
    }

    extern "C" fn null(&mut self) -> c_int {
        self.push(None)
    }

    extern "C" fn integer(&mut self, value: i64) -> c_int {
        self.long_integer(value, 0)
    }

    extern "C" fn long_integer(&mut self, value: i64, is_unsigned: c_uint) -> c_int {
        let text =
            if is_unsigned == 0 { value.to_string() } else { value.cast_unsigned().to_string() };
        self.push(Some(text.into_bytes()))
    }

    /// The server passes a table's values as text, but those of expressions in its own types.
    extern "C" fn other_type(&mut self) -> c_int {
        let message =
            "This socket returns only text and integers; use CAST(... AS CHAR)".to_owned();
        self.replies.push(Reply::Error(ServerError { code: 1235, message }));
        1
    }

    unsafe extern "C" fn text(&mut self, start: *const u8, length: usize) -> c_int {
        // SAFETY: a value has so many bytes, and an empty one may have no address.
        let bytes = (length > 0).then(|| unsafe { std::slice::from_raw_parts(start, length) });
        self.push(Some(bytes.unwrap_or_default().to_vec()))
    }

    extern "C" fn done(&mut self, _status: c_uint, _warnings: c_uint, changed: u64) {
        let (columns, rows) = (std::mem::take(&mut self.columns), std::mem::take(&mut self.rows));
        self.replies.push(if columns.is_empty() {
            Reply::Done(changed)
        } else {
            Reply::Rows(columns, rows)
        });
    }

    unsafe extern "C" fn error(&mut self, code: c_uint, message: *const c_char) {
        // SAFETY: the message is terminated.
        let message = unsafe { CStr::from_ptr(message) }.to_string_lossy().into_owned();
        self.replies.push(Reply::Error(ServerError { code: code as u16, message }));
    }
}

/// A session of this thread.
struct Session(Handle);

impl Sql for Session {
    fn is_stopping(&self) -> bool {
        // SAFETY: reads the server's state.
        unsafe { is_available() == 0 }
    }

    fn run(&mut self, text: &[u8]) -> Vec<Reply> {
        if text == SNAPSHOT_AT_END_OF_LOG.as_bytes() {
            vec![self.take_snapshot()]
        } else {
            self.query(text)
        }
    }

    fn last_command(&mut self, command: &[u8]) -> Option<io::Result<Reply>> {
        let is_replica = shim::get()?.setup.is_replica;
        let request = command.strip_prefix(&[Caller::COMMAND]).filter(|_| is_replica)?;
        let reply = Caller::decode(request)
            .and_then(|(caller, statement)| self.query_as(caller, statement));
        Some(reply.ok_or(io::ErrorKind::InvalidData.into()))
    }
}

impl Session {
    fn thread(&self) -> super::session::Session {
        // SAFETY: the session is this thread's.
        unsafe { thread_of(self.0) }
    }

    /// Runs a statement for a client of another server of this replica. A process list does not have this session.
    fn query_as(&mut self, caller: Caller<'_>, statement: &[u8]) -> Option<Reply> {
        let Reply::Rows(_, own) = self.query(b"SELECT CONNECTION_ID()").pop()? else { return None };
        let mut reply = peers::act_as(self.thread(), caller, || self.query(statement).pop())??;
        if let Reply::Rows(_, rows) = &mut reply {
            rows.retain(|row| row.first() != own[0].first());
        }
        Some(reply)
    }

    /// The reply has the form of MariaDB's status variables for a snapshot.
    fn take_snapshot(&mut self) -> Reply {
        let taken = shim::get().filter(|_| !self.thread().is_in_transaction()).and_then(|shim| {
            snapshot::at_end_of_log(shim, self.thread(), || {
                self.query(b"START TRANSACTION WITH CONSISTENT SNAPSHOT").pop()
            })
        });
        match taken {
            Some((Some(Reply::Done(_)), (number, length))) => {
                let row =
                    |name: &str, value: String| vec![Some(name.into()), Some(value.into_bytes())];
                let rows = vec![
                    row("file", format!("binlog.{number:06}")),
                    row("position", length.to_string()),
                ];
                Reply::Rows(vec![Column::new(b"name"), Column::new(b"value")], rows)
            }
            _ => {
                let message = "No snapshot could be taken at the end of the binary log".to_owned();
                Reply::Error(ServerError { code: 1205, message })
            }
        }
    }

    fn query(&mut self, text: &[u8]) -> Vec<Reply> {
        let callbacks = Callbacks {
            begin_columns: Outcome::begin_columns,
            column: Outcome::column,
            end_columns: null(),
            begin_row: Outcome::begin_row,
            end_and_abort_row: [null(); 2],
            capabilities: Outcome::capabilities,
            null: Outcome::null,
            integer: Outcome::integer,
            long_integer: Outcome::long_integer,
            other_types: [Outcome::other_type; 5],
            text: Outcome::text,
            done: Outcome::done,
            error: Outcome::error,
            shutdown_and_is_alive: [null(); 2],
        };
        let (query, mut outcome) = (
            Query { text: text.as_ptr(), length: text.len() as c_uint, parameters: [0; 2] },
            Outcome::default(),
        );
        // SAFETY: the session is this thread's, and the arguments outlive the call.
        unsafe {
            let charset = required(c"my_charset_utf8mb4_0900_ai_ci");
            run_command(self.0, QUERY, &query, charset, &callbacks, AS_TEXT, &mut outcome);
        }
        let mut replies = outcome.replies;
        match replies.iter().position(|reply| matches!(reply, Reply::Error(_))) {
            Some(failed) => replies.truncate(failed + 1),
            None if replies.is_empty() => {
                replies.push(Reply::Error(ServerError {
                    code: 3169,
                    message: "The session was killed".to_owned(),
                }));
            }
            None => {}
        }
        replies
    }
}

/// Serves the socket once the server has started.
pub fn start(shim: &'static Shim) {
    spawn(move || {
        // SAFETY: reads the server's state.
        while unsafe { is_available() } == 0 {
            ipc::sys::sleep(2);
        }
        errors::install();
        if shim.setup.is_replica {
            with_session(|session| {
                session.query(generated::SAMPLE);
                generated::install(session.thread());
            })
            .unwrap_or_else(|| fatal("cannot open a session"));
        }
        admin_socket::accept_all(shim, run)
    });
}

fn run(shim: &Shim, socket: UnixStream) {
    let release = std::env::var(mysql_seam::RELEASE).unwrap_or_default();
    with_session(|session| admin_socket::serve(shim, &socket, &release, session).ok()); // the client has gone
}

/// Gives `work` a session with all privileges. `None` if the server opens none, as when it is stopping.
fn with_session<T>(work: impl FnOnce(&mut Session) -> T) -> Option<T> {
    // SAFETY: the calls are in the order that the service asks for, and the session stays on this thread.
    unsafe {
        if is_available() == 0 || begin_thread(plugins::HANDLE.load(SeqCst)) != 0 {
            return None;
        }
        let (mut session, mut privileges, mut result) =
            (Session(open(null_mut(), null_mut(), true)), null_mut(), None);
        if !session.0.is_null() {
            if !privileges_of(thread_of(session.0), &mut privileges) {
                grant_everything(privileges, c"sixfold".as_ptr(), c"localhost".as_ptr());
                // The process list shows this name, and another for a client that has not logged in.
                assign_user(privileges, c"sixfold".as_ptr(), c"sixfold".count_bytes());
                audit(thread_of(session.0));
                session.run(SETTINGS);
                result = Some(work(&mut session));
            }
            close(session.0);
        }
        end_thread();
        result
    }
}
