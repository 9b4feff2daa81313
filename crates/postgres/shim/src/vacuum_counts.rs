//! Gives a server that starts without statistics the row counts that autovacuum decides by (rule L18).
//!
//! The daemon knows tables by file number and the statistics know them by oid, so the counts are entered by a
//! process that is connected to the database, at the commit of its first transaction: there it may read catalogs
//! and holds no lock of the buffer manager. PostgreSQL's errors jump over these frames, which own nothing.

use std::ffi::{CStr, c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use seam::sys;
use seam::vacuum::{self, Counts, ENTRY_BYTES, Entry};

use crate::symbols::{self, Backend};
use crate::{process, version};

/// A client's connection enters at most so many tables; more are left to an autovacuum worker.
const CLIENT_ENTRIES_MAX: u64 = 256;
/// `XACT_EVENT_PRE_COMMIT`.
const PRE_COMMIT: c_int = 5;
/// `PGSTAT_KIND_DATABASE` and `PGSTAT_KIND_RELATION`.
const DATABASE: c_int = 1;
const RELATION: c_int = 2;
/// First word of every entry of the shared statistics.
const MAGIC: u32 = 0xdead_beef;

/// The beginning of `PgStat_EntryRef`.
#[repr(C)]
struct EntryRef {
    hash_entry: *mut c_void,
    /// A `PgStatShared_Relation`, which starts with [`MAGIC`].
    shared: *mut u32,
}

/// The fields of `PgStatShared_Relation` from `dead_tuples` on.
#[repr(C)]
struct TableStatistics {
    dead: i64,
    changed: i64,
    inserted: i64,
    blocks_and_vacuums: [i64; 6],
    analyzed_at: i64,
    analyses: i64,
    autoanalyzed_at: i64,
}

/// Whether this process has looked for a file, and whether it has yet to enter one.
static LOOKED: AtomicBool = AtomicBool::new(false);
static DUE: AtomicBool = AtomicBool::new(false);

/// Called when a process opens a relation map, as each does while it connects.
pub fn connecting() {
    let Some((backend, database)) = symbols::backend().zip(symbols::database()) else { return };
    let is_connected = database != 0 && matches!(backend, Backend::Client | Backend::Vacuum);
    if !(is_connected || backend == Backend::VacuumLauncher) || LOOKED.swap(true, SeqCst) {
        return;
    }
    let Some(fd) = open(database) else { return };
    let entries = sys::file_bytes(fd).unwrap_or(0) / ENTRY_BYTES as u64;
    sys::close(fd);
    if backend == Backend::Client && entries > CLIENT_ENTRIES_MAX {
        return;
    }
    type Register = extern "C" fn(extern "C" fn(c_int, *mut c_void), *mut c_void);
    // SAFETY: the signature of `RegisterXactCallback`.
    if let Some(register) = unsafe { symbols::function::<Register>(c"RegisterXactCallback") } {
        DUE.store(true, SeqCst);
        register(at_transaction_end, std::ptr::null_mut());
    }
}

fn open(database: u32) -> Option<c_int> {
    let path = vacuum::path(process::instance()?, database);
    sys::open(path.as_c_str()?, libc::O_RDONLY, 0).ok()
}

extern "C" fn at_transaction_end(event: c_int, _argument: *mut c_void) {
    if event == PRE_COMMIT && DUE.swap(false, SeqCst) {
        enter_file();
    }
}

/// The file is removed first: only one process enters it, and an error is not met twice.
fn enter_file() -> Option<()> {
    let database = symbols::database()?;
    let server = Server::find()?;
    let fd = open(database)?;
    let path = vacuum::path(process::instance()?, database);
    let is_ours = path.as_c_str().is_some_and(|path| sys::unlink(path).is_ok());
    let mut bytes = [0; ENTRY_BYTES];
    while is_ours
        && sys::read(fd, &mut bytes) == Ok(ENTRY_BYTES)
        && let Some(entry) = Entry::decode(&bytes)
    {
        match database {
            0 => server.enter_database(entry.database),
            _ => server.enter_table(&entry),
        }
    }
    sys::close(fd);
    Some(())
}

/// A table's rows that have changed since its last `ANALYZE`, and the time of that. Zeros if it has no statistics.
///
/// # Safety
/// The process is connected to the table's database.
pub unsafe fn since_analyze(database: u32, table: u32) -> Option<(u64, i64)> {
    type Find = extern "C" fn(c_int, u32, u64, bool, *mut bool) -> *mut EntryRef;
    // SAFETY: the function's signature; see `Server::find`. A reference keeps its statistics in place, and each
    // number is read whole.
    unsafe {
        let find: Find = symbols::function(c"pgstat_get_entry_ref")?;
        let entry = find(RELATION, database, table.into(), false, std::ptr::null_mut());
        let Some(entry) = entry.as_ref() else { return Some((0, 0)) };
        if *entry.shared != MAGIC {
            return None;
        }
        let shared = entry.shared.byte_add(version::abi().dead_tuples_at);
        let table = shared.cast::<TableStatistics>().read_volatile();
        Some((table.changed.max(0).unsigned_abs(), table.analyzed_at.max(table.autoanalyzed_at)))
    }
}

/// PostgreSQL's functions.
struct Server {
    table_of_file: extern "C" fn(u32, u32) -> u32,
    lock: extern "C" fn(c_int, u32, u64, bool) -> *mut EntryRef,
    unlock: extern "C" fn(*mut EntryRef),
}

impl Server {
    fn find() -> Option<Server> {
        const LOCK: &CStr = c"pgstat_get_entry_ref_locked";
        // SAFETY: the fields have the signatures of these functions. Before PostgreSQL 18 the object's ID has 32 bits,
        // in the same register.
        unsafe {
            Some(Server {
                table_of_file: symbols::function(c"RelidByRelfilenode")?,
                lock: symbols::function(LOCK)?,
                unlock: symbols::function(c"pgstat_unlock_entry")?,
            })
        }
    }

    /// The launcher sends no worker to a database that has no statistics; locking creates them.
    fn enter_database(&self, database: u32) {
        (self.unlock)((self.lock)(DATABASE, database, 0, false));
    }

    fn enter_table(&self, entry: &Entry) {
        let table = (self.table_of_file)(entry.tablespace, entry.relation);
        if table == 0 {
            return;
        }
        let locked = (self.lock)(RELATION, entry.database, table.into(), false);
        // SAFETY: a call that waits gives a valid reference, whose statistics are ours until it is unlocked.
        unsafe {
            let shared = (*locked).shared;
            if *shared == MAGIC {
                let shared =
                    shared.byte_add(version::abi().dead_tuples_at).cast::<TableStatistics>();
                let Counts { dead, changed, inserted } = entry.counts;
                let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
                (*shared).dead = (*shared).dead.max(signed(dead));
                (*shared).changed = (*shared).changed.max(signed(changed));
                (*shared).inserted = (*shared).inserted.max(signed(inserted));
            }
        }
        (self.unlock)(locked);
    }
}
