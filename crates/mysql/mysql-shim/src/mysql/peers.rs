//! Makes a replica's servers look like one (rule `servers-act-as-one`). This server takes its ids from a block of its own,
//! passes on a `KILL` whose target may be on another server, and adds the others' clients to its process list.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;

use mysql_seam::peers::{BLOCK_IDS, Caller};
use mywire::kill::{Kill, id_in};
use mywire::packet::ServerError;
use mywire::server::Reply;
use mywire::sql::tokens;

use super::events::Statement;
use super::rows::{self, Fill, TableDescription};
use super::session::Session;
use crate::drain;
use crate::peers::{self, UNKNOWN_CONNECTION, parse};
use crate::server::methods::Value;
use crate::server::symbols::{functions, required};
use crate::shim::Shim;
use crate::support::fatal;

/// What the server calls a security context.
type Privileges = *mut c_void;

functions! {
    fn set_next_id(sessions: *mut c_void, id: c_uint) = c"_ZN18Global_THD_manager21set_thread_id_counterEj";
    fn privileges_of(session: Session, privileges: &mut Privileges) -> bool =
        c"_Z24thd_get_security_contextP3THDPP16Security_context";
    fn set_privileges(session: Session, privileges: Privileges) -> bool =
        c"_Z24thd_set_security_contextP3THDP16Security_context";
    fn read_option(privileges: Privileges, name: *const c_char, value: &mut (*const u8, usize)) -> bool =
        c"_Z27security_context_get_optionP16Security_contextPKcPv";
    fn create(privileges: &mut Privileges) -> bool = c"_Z23security_context_createPP16Security_context";
    fn look_up(privileges: Privileges, user: *const c_char, host: *const c_char, address: *const c_char, database: *const c_char) -> bool =
        c"_Z23security_context_lookupP16Security_contextPKcS2_S2_S2_";
    fn destroy(privileges: Privileges) -> bool = c"_Z24security_context_destroyP16Security_context";
}

/// The server's own function for `information_schema.processlist`.
static SERVER_FILL: OnceLock<Fill> = OnceLock::new();

thread_local! {
    /// The text of the session's statement if that is a `KILL`, and none for the protocol's own command.
    static KILL: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

pub fn install(shim: &Shim) {
    // SAFETY: no session runs yet, and the list of tables ends with one that has no name.
    unsafe {
        let first = peers::own_block(shim) * BLOCK_IDS;
        if first > 0 {
            set_next_id(
                *required::<*mut *mut c_void>(c"_ZN18Global_THD_manager11thd_managerE"),
                first as c_uint,
            );
        }
        let tables: *mut TableDescription = required(c"schema_tables");
        let mut tables =
            (0..).map(|at| &mut *tables.add(at)).take_while(|table| !table.name.is_null());
        let Some(list) = tables.find(|table| CStr::from_ptr(table.name) == c"PROCESSLIST") else {
            fatal("this build of MySQL has no information_schema.processlist");
        };
        SERVER_FILL.get_or_init(|| std::mem::replace(&mut list.fill, fill));
    }
}

pub fn begin_command(shim: &Shim, connection: u64) {
    let used = connection.saturating_sub(peers::own_block(shim) * BLOCK_IDS);
    if used > shim.board.used_ids.load(Relaxed) {
        shim.board.used_ids.store(used, Relaxed);
    }
    KILL.set(Some(Vec::new()));
}

pub fn begin_statement(statement: Statement<'_>) {
    KILL.set((statement.kind == "kill").then(|| statement.text.to_vec()));
}

/// The account that a client's session acts as now. `None` for the daemon's sessions, which see only their own server.
fn caller(session: &Session) -> Option<Caller<'_>> {
    let mut privileges = null_mut();
    // SAFETY: the session is this thread's, and only this thread changes its names.
    unsafe {
        if !drain::has_client() || privileges_of(*session, &mut privileges) {
            return None;
        }
        let text = |option: &CStr| {
            let mut value = (null(), 0);
            let has_failed = read_option(privileges, option.as_ptr(), &mut value);
            (!has_failed && !value.0.is_null())
                .then(|| std::slice::from_raw_parts(value.0, value.1))
        };
        let (account_user, account_host) = (text(c"priv_user")?, text(c"priv_host")?);
        Some(Caller { user: account_user, account_user, account_host, privileges: 0 })
    }
}

/// Runs `work` with one of the daemon's sessions acting as the caller's account, with its default roles.
pub fn act_as<T>(session: Session, caller: Caller<'_>, work: impl FnOnce() -> T) -> Option<T> {
    let (user, host) =
        (CString::new(caller.account_user).ok()?, CString::new(caller.account_host).ok()?);
    let (mut own, mut theirs) = (null_mut(), null_mut());
    // SAFETY: the session is this thread's, and has its own privileges back before the others are freed.
    unsafe {
        if privileges_of(session, &mut own) || create(&mut theirs) {
            return None;
        }
        let is_known = !look_up(theirs, user.as_ptr(), host.as_ptr(), host.as_ptr(), null());
        let result = (is_known && !set_privileges(session, theirs)).then(work);
        set_privileges(session, own);
        destroy(theirs);
        result
    }
}

fn ask(session: Session, statement: &[u8]) -> impl Iterator<Item = Reply> {
    peers::ask(caller(&session), statement)
}

/// The server is about to report an error. If that says that a `KILL` has an unknown target, and another server has the
/// target, this returns the outcome there.
pub fn kill_elsewhere(code: u32, message: &[u8]) -> Option<Result<(), ServerError>> {
    if code != UNKNOWN_CONNECTION {
        return None;
    }
    let statement = Kill::read(&KILL.take()?).of_connection(id_in(message)?);
    peers::outcome_of_kill(ask(Session::current()?, statement.as_bytes()))
}

/// A statement has run, and the server has not yet sent the end of its reply.
pub fn end_statement(session: Session, statement: Statement<'_>) {
    if statement.kind != "show_processlist" {
        return;
    }
    let is_full = tokens(statement.text).any(|token| token.is("FULL"));
    let statement = if is_full { "SHOW FULL PROCESSLIST" } else { "SHOW PROCESSLIST" };
    for row in peers::clients(ask(session, statement.as_bytes())) {
        let bytes = |column: usize| row.get(column).and_then(Option::as_deref);
        let text = |column| bytes(column).map_or(Value::Null, Value::Text);
        let id = Value::BigInt(parse(bytes(0)).unwrap_or_default());
        let seconds = parse(bytes(5)).map_or(Value::Null, Value::Int);
        // SAFETY: these are the statement's columns, and the server ends the rows after this event.
        unsafe {
            rows::send(
                session,
                &[id, text(1), text(2), text(3), text(4), seconds, text(6), text(7)],
            )
        };
    }
}

unsafe extern "C" fn fill(session: Session, table: *mut c_void, condition: *mut c_void) -> c_int {
    // SAFETY: the server's arguments are passed on, and it has opened the table for this.
    unsafe {
        let outcome = SERVER_FILL.wait()(session, table, condition);
        if outcome != 0 {
            return outcome;
        }
        let others = peers::clients(ask(session, b"SELECT * FROM information_schema.processlist"));
        rows::add(session, table, others, |field, _, value| field.store(value))
    }
}
