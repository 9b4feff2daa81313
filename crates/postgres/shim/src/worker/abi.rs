//! The part of PostgreSQL's C interface that the worker uses, found by name in the running program.
//! [`crate::version`] has what differs between versions.
//!
//! A function that raises an error leaves by `longjmp` and its process exits, so callers hold nothing that
//! needs dropping.

use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::sync::OnceLock;

use crate::version;

/// `Pg_magic_struct`: the server loads a library only if this equals its own.
#[repr(C)]
pub struct Magic {
    /// Its size, the version, `FUNC_MAX_ARGS`, `INDEX_MAX_KEYS`, `NAMEDATALEN`, `FLOAT8PASSBYVAL`.
    numbers: [c_int; 6],
    vendor: [u8; 32],
    /// Since PostgreSQL 18: pointers to the module's name and version, which may be null.
    description: [usize; 2],
}

/// The magic block that this server accepts.
pub fn magic() -> &'static Magic {
    static MAGIC: OnceLock<Magic> = OnceLock::new();
    let (size, major) = (version::abi().magic_size, version::major().cast_signed());
    MAGIC.get_or_init(|| Magic {
        numbers: [size, major * 100, 100, 32, NAME_BYTES as c_int, 1],
        vendor: padded(b"PostgreSQL"),
        description: [0; 2],
    })
}

/// `NAMEDATALEN`.
pub const NAME_BYTES: usize = 64;

/// `BackgroundWorker`, by default as in PostgreSQL 15. Pass it to the server with [`BackgroundWorker::pass`].
#[repr(C)]
pub struct BackgroundWorker<const LIBRARY: usize = 96> {
    pub name: [u8; 96],
    pub kind: [u8; 96],
    pub flags: c_int,
    pub start_time: c_int,
    pub restart_seconds: c_int,
    pub library: [u8; LIBRARY],
    pub function: [u8; 96],
    pub argument: usize,
    pub extra: [u8; 128],
    pub notify_pid: c_int,
}

impl BackgroundWorker {
    /// Calls `register` with the struct in this server's layout.
    pub fn pass<T>(&self, register: impl FnOnce(*const BackgroundWorker) -> T) -> T {
        if !version::abi().long_library_name {
            return register(self);
        }
        let long = BackgroundWorker::<1024> {
            name: self.name,
            kind: self.kind,
            flags: self.flags,
            start_time: self.start_time,
            restart_seconds: self.restart_seconds,
            library: padded(&self.library),
            function: self.function,
            argument: self.argument,
            extra: self.extra,
            notify_pid: self.notify_pid,
        };
        register((&raw const long).cast())
    }
}

/// `LockData`.
#[repr(C)]
pub struct LockData {
    pub count: c_int,
    pub locks: *mut Lock,
}

/// `LockInstanceData`.
#[repr(C)]
pub struct Lock {
    /// Of a relation's lock: its database and its object id.
    pub object: [u32; 2],
    detail: [u8; 6],
    /// `LockTagType`.
    pub kind: u8,
    method: u8,
    /// One bit for each mode held.
    pub held: c_int,
    awaited: [c_int; 3],
    wait_start: i64,
    /// Zero for a prepared transaction.
    pub pid: c_int,
    leader_pid: c_int,
    is_fast_path: bool,
}

/// The start of `Port`, as far as it is the same in every version.
#[repr(C)]
pub struct Port {
    pub socket: c_int,
    mode: [c_int; 2],
    pub local: Address,
    pub remote: Address,
}

impl Port {
    /// The connection's `user_name`.
    ///
    /// # Safety
    /// `port` is the server's own, whole struct.
    pub unsafe fn user(port: *const Port) -> *mut c_char {
        // SAFETY: the offset is that of the field in this version.
        unsafe { port.byte_add(version::abi().port_user_at).cast::<*mut c_char>().read() }
    }
}

/// `SockAddr`.
#[repr(C)]
pub struct Address {
    pub address: libc::sockaddr_storage,
    pub length: libc::socklen_t,
}

/// `HeapTupleData`.
#[repr(C)]
pub struct Tuple {
    length_and_place: [u32; 3],
    table: u32,
    pub header: *mut TupleHeader,
}

impl Tuple {
    /// Ends the session unless this row of a system cache is from that catalog: caches are known only by number.
    pub fn require_catalog(&self, catalog: u32) {
        if self.table != catalog {
            crate::checks::unsupported(&[b"its system caches have other numbers"]);
            crate::sql::end_session(*b"0A000", c"Sixfold does not support this PostgreSQL release");
        }
    }
}

/// The start of `HeapTupleHeaderData`.
#[repr(C)]
pub struct TupleHeader {
    visibility: [u8; 22],
    /// Where the columns begin.
    pub data_offset: u8,
}

/// The start of `FormData_pg_authid`.
#[repr(C)]
pub struct Role {
    oid: u32,
    pub name: [u8; NAME_BYTES],
    other_rights: [bool; 4],
    pub can_login: bool,
    pub can_replicate: bool,
}

/// The start of `PgBackendStatus`.
#[repr(C)]
pub struct BackendStatus {
    change_count: c_int,
    pub pid: c_int,
    pub kind: c_int,
    process_start: i64,
    /// Zero outside a transaction.
    pub transaction_start: i64,
    pub statement_start: i64,
    state_start: i64,
    pub database: u32,
    user: u32,
    client: Address,
    connection: [usize; 5],
    pub state: c_int,
    application: usize,
    pub statement: *const c_char,
}

/// The start of `VariableCacheData`.
#[repr(C)]
pub struct Counters {
    object_ids: [u32; 2],
    pub next_xid: u64,
    pub oldest_xid: u32,
}

const _: () = {
    assert!(std::mem::offset_of!(BackendStatus, state) == 232);
    assert!(size_of::<BackgroundWorker>() == 544 && size_of::<BackgroundWorker<1024>>() == 1472);
    assert!(size_of::<Lock>() == 56 && std::mem::offset_of!(Lock, pid) == 40);
    assert!(std::mem::offset_of!(Port, remote) == 152 && size_of::<Magic>() == 72);
    assert!(std::mem::offset_of!(Role, can_login) == 72);
};

/// Text followed by zeros; what does not fit before a final zero is cut off.
pub const fn padded<const N: usize>(text: &[u8]) -> [u8; N] {
    let (mut bytes, mut at) = ([0; N], 0);
    while at < text.len() && at + 1 < N {
        bytes[at] = text[at];
        at += 1;
    }
    bytes
}

pub type AuthenticationHook = Option<unsafe extern "C" fn(*mut Port, c_int)>;

macro_rules! symbols {
    ($($name:ident: $type:ty;)*) => {
        /// Functions, and pointers to variables, under their C names.
        #[expect(non_snake_case, reason = "PostgreSQL's names")]
        pub struct Server {
            $(pub $name: $type,)*
        }

        fn find() -> Result<Server, &'static str> {
            Ok(Server {
                // SAFETY: the type given for each name is that of its declaration.
                $($name: unsafe { symbol(concat!(stringify!($name), "\0")) }?,)*
            })
        }
    };
}

symbols! {
    IsPostmasterEnvironment: *const bool;
    process_shared_preload_libraries_in_progress: *mut bool;
    RegisterBackgroundWorker: unsafe extern "C" fn(*const BackgroundWorker);
    RegisterDynamicBackgroundWorker: unsafe extern "C" fn(*const BackgroundWorker, *mut c_void) -> bool;
    SetConfigOption: unsafe extern "C" fn(*const c_char, *const c_char, c_int, c_int);
    BackgroundWorkerUnblockSignals: unsafe extern "C" fn();
    pqsignal: unsafe extern "C" fn(c_int, *const c_void);
    SignalHandlerForShutdownRequest: *const c_void;
    ShutdownRequestPending: *const c_int;
    MyLatch: *const *mut c_void;
    WaitLatchOrSocket: unsafe extern "C" fn(*mut c_void, c_int, c_int, c_long, u32) -> c_int;
    ResetLatch: unsafe extern "C" fn(*mut c_void);
    proc_exit: unsafe extern "C" fn(c_int) -> !;

    RecoveryInProgress: unsafe extern "C" fn() -> bool;
    GetXLogInsertRecPtr: unsafe extern "C" fn() -> u64;
    GetFlushRecPtr: unsafe extern "C" fn(*mut u32) -> u64;
    GetXLogReplayRecPtr: unsafe extern "C" fn(*mut u32) -> u64;
    CountDBBackends: unsafe extern "C" fn(u32) -> c_int;
    // PostgreSQL 15 and 16 ignore the last argument, `flush`.
    LogLogicalMessage: unsafe extern "C" fn(*const c_char, *const c_char, usize, bool, bool) -> u64;
    XLogFlush: unsafe extern "C" fn(u64);
    RequestCheckpoint: unsafe extern "C" fn(c_int);
    SetRecoveryPause: unsafe extern "C" fn(bool);
    WakeupRecovery: unsafe extern "C" fn();

    MaxConnections: *const c_int;
    max_locks_per_xact: *const c_int;
    max_prepared_xacts: *const c_int;
    max_wal_senders: *const c_int;
    max_worker_processes: *const c_int;

    GetLockStatusData: unsafe extern "C" fn() -> *mut LockData;
    pfree: unsafe extern "C" fn(*mut c_void);
    BackendPidGetProc: unsafe extern "C" fn(c_int) -> *const u8;
    AuxiliaryPidGetProc: unsafe extern "C" fn(c_int) -> *const u8;
    MyProc: *const *const u8;
    my_wait_event_info: *const *const u8;
    pgstat_get_wait_event: unsafe extern "C" fn(u32) -> *const c_char;

    pgstat_get_wait_event_type: unsafe extern "C" fn(u32) -> *const c_char;
    pgstat_fetch_stat_numbackends: unsafe extern "C" fn() -> c_int;
    pgstat_fetch_stat_local_beentry: unsafe extern "C" fn(c_int) -> *const BackendStatus;
    pgstat_clear_snapshot: unsafe extern "C" fn();
    DirectFunctionCall1Coll: unsafe extern "C" fn(*const c_void, u32, usize) -> usize;
    pg_blocking_pids: *const c_void;
    pg_stat_get_db_blocks_fetched: *const c_void;
    pg_stat_get_db_blocks_hit: *const c_void;
    GetCurrentTimestamp: unsafe extern "C" fn() -> i64;
    ShmemVariableCache: *const *const Counters;
    PostmasterPid: *const c_int;
    CurrentMemoryContext: *mut *mut c_void;
    AllocSetContextCreateInternal: unsafe extern "C" fn(*mut c_void, *const c_char, usize, usize, usize) -> *mut c_void;
    MemoryContextDelete: unsafe extern "C" fn(*mut c_void);
    palloc: unsafe extern "C" fn(usize) -> *mut u8;

    DefineCustomBoolVariable: unsafe extern "C" fn(
        *const c_char, *const c_char, *const c_char, *mut bool, bool, c_int, c_int, usize, usize, usize,
    );
    get_role_oid: unsafe extern "C" fn(*const c_char, bool) -> u32;
    has_privs_of_role: unsafe extern "C" fn(u32, u32) -> bool;
    RegisterXactCallback: unsafe extern "C" fn(unsafe extern "C" fn(c_int, *mut c_void), *mut c_void);
    ClientAuthentication_hook: *mut AuthenticationHook;
    am_walsender: *const bool;
    am_db_walsender: *const bool;
    SearchSysCache1: unsafe extern "C" fn(c_int, usize) -> *mut Tuple;
    ReleaseSysCache: unsafe extern "C" fn(*mut Tuple);
}

// SAFETY: the pointers are to the program's own statics, and a server process has one thread.
unsafe impl Send for Server {}
// SAFETY: as above.
unsafe impl Sync for Server {}

/// The server's symbols, or the name of one that this program lacks.
pub fn server() -> Result<&'static Server, &'static str> {
    static FOUND: OnceLock<Result<Server, &'static str>> = OnceLock::new();
    FOUND.get_or_init(find).as_ref().map_err(|name| *name)
}

/// # Safety
/// `T` is a pointer or function type that matches the symbol.
pub unsafe fn symbol<T: Copy>(terminated: &'static str) -> Result<T, &'static str> {
    let name = CStr::from_bytes_with_nul(terminated.as_bytes()).map_err(|_| terminated)?;
    // SAFETY: the caller's promise about `T`.
    unsafe { crate::symbols::function(name) }.ok_or(terminated.trim_end_matches('\0'))
}
