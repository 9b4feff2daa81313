//! Follows statements through three function pointers of the server. Two are in its instrumentation interface, which it
//! calls whether or not the performance schema is on: a statement begins, and enters a stage. The third is a method of
//! the backup lock, which a statement asks for before it writes to a permanent object and before it commits.
//! Two more in that interface follow tables: one is opened, or is taken from the server's cache.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::sync::OnceLock;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::phase::{self, Phase};
use super::{doubts, engines, generated, notes, peers, read_only, refusals, row_images, service};
use crate::drain;
use crate::server::commands;
use crate::server::symbols::{Session, is_series_10, required};
use crate::server::variables::is_in_transaction;
use crate::shim::{self, Shim};
use crate::support::fatal;

type Pointer = *const c_void;
type OnStage = unsafe extern "C" fn(c_uint, *const c_char, c_int) -> Pointer;
type OnStatement = unsafe extern "C" fn(Pointer, c_uint, Pointer, Pointer) -> Pointer;
type OnWrite = unsafe extern "C" fn(Pointer) -> Pointer;
type OnOpen = unsafe extern "C" fn(Pointer, Pointer) -> Pointer;
type OnReuse = unsafe extern "C" fn(Pointer, Pointer, Pointer) -> Pointer;

/// The interface is a table of functions. These places are 10.11's; 11.8 has one more function before them.
const FUNCTIONS: usize = 135;
const STAGE_AT: usize = 71;
const STATEMENT_AT: usize = 74;
/// These are the same in both.
const OPEN_AT: usize = 19;
const REUSE_AT: usize = 21;
/// Stages have no keys without the performance schema, and then get these.
const OWN_KEYS: c_uint = 1 << 30;

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    OpeningTables,
    Commit,
    /// The statement may be part of another.
    StatementEnd,
    /// The reply to a client's command is sent.
    CommandEnd,
    /// Between two replicated events.
    EventEnd,
}

/// With the source file that enters each. Other files only return to a stage.
const STAGES: [(&CStr, &str, Stage); 7] = [
    (c"stage_opening_tables", "sql_base.cc", Stage::OpeningTables),
    (c"stage_commit", "", Stage::Commit),
    (c"stage_commit_implicit", "", Stage::Commit),
    (c"stage_starting_cleanup", "sql_parse.cc", Stage::StatementEnd),
    (c"stage_cleaning_up", "sql_parse.cc", Stage::CommandEnd),
    (c"stage_reading_event_from_the_relay_log", "slave.cc", Stage::EventEnd),
    (c"stage_waiting_for_work_from_sql_thread", "rpl_parallel.cc", Stage::EventEnd),
];

/// The server's own functions, and the keys of [`STAGES`].
struct Original {
    on_stage: OnStage,
    on_statement: OnStatement,
    on_write: OnWrite,
    on_open: OnOpen,
    on_reuse: OnReuse,
    keys: [c_uint; STAGES.len()],
}

static ORIGINAL: OnceLock<Original> = OnceLock::new();

pub fn install() {
    let shift = usize::from(!is_series_10());
    // SAFETY: the places are those of the series. The copy is complete before other threads can see it.
    unsafe {
        let keys = std::array::from_fn(|index| {
            let key: *mut c_uint = required(STAGES[index].0);
            if *key == 0 {
                *key = OWN_KEYS + index as c_uint;
            }
            *key
        });
        let interface: *mut *mut Pointer = required(c"PSI_server");
        let table =
            std::slice::from_raw_parts(*interface, FUNCTIONS + shift).to_vec().leak().as_mut_ptr();
        ORIGINAL.get_or_init(|| Original {
            on_stage: table.add(STAGE_AT + shift).cast::<OnStage>().replace(on_stage),
            on_statement: table
                .add(STATEMENT_AT + shift)
                .cast::<OnStatement>()
                .replace(on_statement),
            on_write: hook_backup_lock(),
            on_open: table.add(OPEN_AT).cast::<OnOpen>().replace(on_open),
            on_reuse: table.add(REUSE_AT).cast::<OnReuse>().replace(on_reuse),
            keys,
        });
        AtomicPtr::from_ptr(interface).store(table, SeqCst);
    }
}

fn hook_backup_lock() -> OnWrite {
    /// A table of virtual methods: two words, then the methods, to which an object points.
    #[derive(Clone, Copy)]
    #[repr(C)]
    struct Methods([Pointer; 2], OnWrite, [Pointer; 6]);
    // SAFETY: nothing is written unless the object and its first method are the expected ones.
    unsafe {
        let object: *mut *mut OnWrite = required(c"_ZN8MDL_lock22m_backup_lock_strategyE");
        let table: *mut Methods = required(c"_ZTVN8MDL_lock15MDL_backup_lockE");
        let first: OnWrite =
            required(c"_ZNK8MDL_lock15MDL_backup_lock33incompatible_granted_types_bitmapEv");
        if *object != &raw mut (*table).1 || !std::ptr::fn_addr_eq((*table).1, first) {
            fatal("this build of MariaDB has an unknown layout of metadata locks");
        }
        let copy = Box::into_raw(Box::new(Methods((*table).0, on_write, (*table).2)));
        AtomicPtr::from_ptr(object).store(&raw mut (*copy).1, SeqCst);
        first
    }
}

/// Also shows the daemon that the hook with this number works.
fn context(hook: usize) -> Option<(&'static Shim, Session)> {
    let (shim, session) = shim::get().zip(Session::current())?;
    if service::is_this_thread() {
        service::learn(session);
        shim.board.hooks_seen[hook].store(true, Relaxed);
    }
    Some((shim, session))
}

unsafe extern "C" fn on_statement(
    state: Pointer,
    key: c_uint,
    charset: Pointer,
    routine: Pointer,
) -> Pointer {
    phase::replace(Phase::Running);
    if let Some((_, session)) =
        context(0).filter(|(shim, _)| shim.setup.is_replica && !service::is_this_thread())
    {
        read_only::enforce(session);
        drain::begin_statement();
    }
    // SAFETY: the server's arguments are passed on.
    unsafe { (ORIGINAL.wait().on_statement)(state, key, charset, routine) }
}

unsafe extern "C" fn on_write(lock: Pointer) -> Pointer {
    if let Some((shim, session)) = context(1) {
        if phase::get() == Phase::Running {
            engines::substitute(session);
        }
        if !shim.setup.is_replica && phase::get() != Phase::Outside {
            notes::on_write(shim, session);
        }
        // `init_connect` runs before a client's first statement.
        if shim.setup.is_replica && drain::has_client() {
            read_only::enforce(session);
        }
    }
    // SAFETY: the server's argument is passed on.
    unsafe { (ORIGINAL.wait().on_write)(lock) }
}

unsafe extern "C" fn on_stage(key: c_uint, file: *const c_char, line: c_int) -> Pointer {
    let original = ORIGINAL.wait();
    let is_in = |source: &str| {
        // SAFETY: the name is terminated.
        !file.is_null() && unsafe { CStr::from_ptr(file) }.to_bytes().ends_with(source.as_bytes())
    };
    let known = original.keys.iter().position(|known| *known == key).map(|index| STAGES[index]);
    enter(known.filter(|(_, source, _)| is_in(source)).map(|(.., stage)| stage));
    // SAFETY: the server's arguments are passed on.
    unsafe { (original.on_stage)(if key >= OWN_KEYS { 0 } else { key }, file, line) }
}

unsafe extern "C" fn on_open(share: Pointer, handler: Pointer) -> Pointer {
    // SAFETY: the server identifies a table by its handler, and its arguments are passed on.
    unsafe {
        generated::on_table(handler.expose_provenance());
        (ORIGINAL.wait().on_open)(share, handler)
    }
}

unsafe extern "C" fn on_reuse(share: Pointer, handler: Pointer, state: Pointer) -> Pointer {
    // SAFETY: as in `on_open`.
    unsafe {
        generated::on_table(handler.expose_provenance());
        (ORIGINAL.wait().on_reuse)(share, handler, state)
    }
}

fn enter(stage: Option<Stage>) {
    phase::replace(match (stage, phase::get()) {
        (Some(Stage::EventEnd), _) => Phase::Running,
        (Some(Stage::CommandEnd), _) | (_, Phase::Outside) => Phase::Outside,
        (Some(Stage::Commit), _) => Phase::Committing,
        _ => Phase::Running,
    });
    let Some(stage) = stage.filter(|stage| *stage != Stage::Commit) else { return };
    let Some((shim, session)) = context(2) else { return };
    if stage == Stage::OpeningTables {
        if !shim.setup.is_replica && commands::INSERTING.contains(&session.command()) {
            row_images::widen(session);
            doubts::on_insert(session);
        }
        return;
    }
    let only = (stage == Stage::StatementEnd).then(|| session.command());
    if only
        .is_some_and(|kind| session.has_failed() || commands::ROLLBACK_TO_SAVEPOINT.contains(&kind))
    {
        doubts::on_undo(session);
    }
    doubts::end_statement(session);
    row_images::restore(session);
    refusals::end_statement();
    engines::restore(session, only);
    notes::end(shim, only);
    if stage == Stage::StatementEnd && shim.setup.is_replica {
        peers::end_statement(session);
    }
    match stage {
        _ if !shim.setup.is_replica => {}
        Stage::StatementEnd => {
            drain::note_statement(
                commands::BEGIN.contains(&session.command()),
                session.statement(),
            );
        }
        Stage::CommandEnd => drain::end_command(shim, state(session)),
        _ => {}
    }
}

fn state(session: Session) -> drain::State {
    drain::State {
        is_in_transaction: is_in_transaction(session),
        repeats_reads: session.repeats_reads(),
        has_locked_tables: session.has_locked_tables(),
    }
}

/// A ping enters no stage, so it is noticed by its reply.
pub fn before_reply(shim: &Shim) {
    if shim.board.closes_unused.load(Relaxed)
        && let Some(session) = Session::current().filter(|session| session.is_answering_ping())
    {
        drain::on_ping(shim, state(session));
    }
}
