//! Makes a replica's servers look like one (rule `servers-act-as-one`). This server takes its ids from a block of its own,
//! passes on a `KILL` whose target may be on another server, and adds the others' clients to its process list.

use std::ffi::{CStr, c_int, c_void};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{LazyLock, OnceLock};

use mysql_seam::peers::{BLOCK_IDS, BLOCK_QUERY_IDS};
use mywire::kill::{Kill, id_in};
use mywire::packet::ServerError;
use mywire::server::Reply;
use mywire::sql::tokens;

use super::service;
use crate::peers::{self, UNKNOWN_CONNECTION, own_block, parse};
use crate::server::methods::Value;
use crate::server::rows::{self, Protocol};
use crate::server::symbols::{Session, required};
use crate::server::variables::KNOWN;
use crate::server::{accounts, commands};
use crate::shim::{self, Shim};
use crate::support::fatal;

type Fill = unsafe extern "C" fn(Session, *mut c_void, *mut c_void) -> c_int;

const UNKNOWN_QUERY: u32 = 1957;
/// In `old_mode`: `SHOW PROCESSLIST` lacks its last column.
const NO_PROGRESS_INFO: u64 = 1 << 1;

static KILL: LazyLock<Vec<usize>> = LazyLock::new(|| commands::numbers("kill"));
static SHOW_PROCESSLIST: LazyLock<Vec<usize>> =
    LazyLock::new(|| commands::numbers("show_processlist"));
/// The server's own function for `information_schema.processlist`.
static SERVER_FILL: OnceLock<Fill> = OnceLock::new();

pub(super) fn install(shim: &Shim) {
    /// The descriptions of the tables have more words.
    const SEARCHED: usize = 400;
    let block = own_block(shim);
    counter(c"global_thread_id").fetch_add(block * BLOCK_IDS, Relaxed);
    counter(c"global_query_id").fetch_add(block * BLOCK_QUERY_IDS, Relaxed);
    rows::check();
    // SAFETY: only the word that holds the server's function is written, and no session runs yet.
    unsafe {
        let own: usize = required(c"_Z23fill_schema_processlistP3THDP10TABLE_LISTP4Item");
        let tables: *mut usize = required(c"schema_tables");
        let Some(word) = (0..SEARCHED).map(|at| tables.add(at)).find(|word| **word == own) else {
            fatal("this build of MariaDB has an unknown layout of information_schema");
        };
        SERVER_FILL.get_or_init(|| word.cast::<Fill>().replace(fill));
    }
}

fn counter(name: &CStr) -> &'static AtomicU64 {
    // SAFETY: both counters have 64 bits, and live as long as the process.
    unsafe { AtomicU64::from_ptr(required(name)) }
}

/// Tells the daemon how much of the block is used.
pub(super) fn count_ids(shim: &Shim) {
    let last = counter(c"global_thread_id").load(Relaxed);
    shim.board.used_ids.store(last.saturating_sub(own_block(shim) * BLOCK_IDS), Relaxed);
}

/// The replies of the other servers to a statement that each runs as the session's user. The daemon's sessions, which
/// also run these statements, see only their own server.
fn ask(session: Session, statement: &[u8]) -> impl Iterator<Item = Reply> {
    let is_client =
        shim::get().is_some_and(|shim| shim.setup.is_replica) && !service::is_this_thread();
    peers::ask(is_client.then(|| accounts::caller(&session)).flatten(), statement)
}

/// The server is about to report an error. If that says that a `KILL` has an unknown target, and another server has the
/// target, this returns the outcome there.
pub(super) fn kill_elsewhere(
    session: Session,
    code: u32,
    message: &[u8],
) -> Option<Result<(), ServerError>> {
    if !matches!(code, UNKNOWN_CONNECTION | UNKNOWN_QUERY) {
        return None;
    }
    let kill = if session.is_answering_kill() {
        Kill::read(b"")
    } else {
        KILL.contains(&session.command()).then(|| Kill::read(session.statement()))?
    };
    let id = id_in(message)?;
    let statement = if code == UNKNOWN_QUERY { kill.of_query(id) } else { kill.of_connection(id) };
    peers::outcome_of_kill(ask(session, statement.as_bytes()))
}

/// A statement has run, and the server has not yet sent the end of its reply.
pub(super) fn end_statement(session: Session) {
    let command = session.command();
    if SHOW_PROCESSLIST.contains(&command) && !session.has_failed() {
        extend_list(session);
    } else if KILL.contains(&command)
        && let Some(statement) = Kill::read(session.statement()).of_user()
    {
        // The client gets this server's outcome.
        ask(session, &statement).for_each(drop);
    }
}

fn extend_list(session: Session) {
    let Some(protocol) = Protocol::of(session) else { return };
    let is_full = tokens(session.statement()).any(|token| token.is("FULL"));
    let statement = if is_full { "SHOW FULL PROCESSLIST" } else { "SHOW PROCESSLIST" };
    // SAFETY: the value has 64 bits, and belongs to this thread's session.
    let has_progress = unsafe { *KNOWN.old_mode.stored::<u64>(session) } & NO_PROGRESS_INFO == 0;
    for row in peers::clients(ask(session, statement.as_bytes())) {
        let bytes = |column: usize| row.get(column).and_then(Option::as_deref);
        let text = |column| bytes(column).map_or(Value::Null, Value::Text);
        let values = [
            Value::BigInt(parse(bytes(0)).unwrap_or_default()),
            text(1),
            text(2),
            text(3),
            text(4),
            parse(bytes(5)).map_or(Value::Null, Value::Int),
            text(6),
            text(7),
            Value::Double(parse(bytes(8)).unwrap_or_default(), 3),
        ];
        // SAFETY: these are the statement's columns, and the server ends the rows after this stage.
        unsafe { protocol.send(&values[..values.len() - usize::from(!has_progress)]) };
    }
}

unsafe extern "C" fn fill(session: Session, table: *mut c_void, condition: *mut c_void) -> c_int {
    // SAFETY: the server's arguments are passed on, and it has opened the table for this.
    unsafe {
        let outcome = SERVER_FILL.wait()(session, table, condition);
        if outcome != 0 {
            return outcome;
        }
        let fields = rows::fields(table);
        for row in peers::clients(ask(session, b"SELECT * FROM information_schema.processlist")) {
            for (index, field) in fields.iter().enumerate() {
                rows::store(*field, row.get(index).and_then(Option::as_deref));
            }
            if rows::add_row(session, &fields) {
                return 1;
            }
        }
    }
    0
}
