//! Logs the server's count of a table's changed rows where the daemon cannot work it out from the WAL: after an
//! `ANALYZE`, and when the table gets a new file (rule L153).

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;

use seam::vacuum::{Counts, Entry, REPORT_MARK};

use crate::vacuum_counts::since_analyze;
use crate::worker::{self, symbol};

/// `RM_XLOG_ID` and `XLOG_NOOP`.
const NO_OPERATION: (u8, u8) = (0, 0x20);

/// `RelFileLocator`, with which `RelationData` begins too: tablespace, database and number.
type File = [u32; 3];
/// A SQL function, as `DirectFunctionCall1Coll` takes it.
type Function = *const c_void;

struct Server {
    pending_deletes: unsafe extern "C" fn(bool, *mut *mut File) -> c_int,
    free: unsafe extern "C" fn(*mut File),
    table_of_file: unsafe extern "C" fn(u32, u32) -> u32,
    open: unsafe extern "C" fn(u32) -> *mut File,
    close: unsafe extern "C" fn(*mut File),
    statement_start: unsafe extern "C" fn() -> i64,
    call: unsafe extern "C" fn(Function, u32, usize) -> usize,
    /// They count a table's changes that this process has not added to the shared statistics yet.
    unflushed: [Function; 3],
    in_recovery: unsafe extern "C" fn() -> bool,
    begin_record: unsafe extern "C" fn(),
    add_data: unsafe extern "C" fn(*const u8, c_int),
    insert_record: unsafe extern "C" fn(u8, u8) -> u64,
}

// SAFETY: the pointers are to the program's functions.
unsafe impl Send for Server {}
// SAFETY: as above.
unsafe impl Sync for Server {}

static SERVER: OnceLock<Server> = OnceLock::new();

/// Called once, in the postmaster.
///
/// # Errors
/// The name of a symbol that the server lacks.
pub(super) fn load() -> Result<(), &'static str> {
    // SAFETY: each field has the type of its symbol's declaration.
    let server = unsafe {
        Server {
            pending_deletes: symbol("smgrGetPendingDeletes\0")?,
            free: symbol("pfree\0")?,
            table_of_file: symbol("RelidByRelfilenode\0")?,
            open: symbol("RelationIdGetRelation\0")?,
            close: symbol("RelationClose\0")?,
            statement_start: symbol("GetCurrentStatementStartTimestamp\0")?,
            call: symbol("DirectFunctionCall1Coll\0")?,
            unflushed: [
                symbol("pg_stat_get_xact_tuples_inserted\0")?,
                symbol("pg_stat_get_xact_tuples_updated\0")?,
                symbol("pg_stat_get_xact_tuples_deleted\0")?,
            ],
            in_recovery: symbol("RecoveryInProgress\0")?,
            begin_record: symbol("XLogBeginInsert\0")?,
            add_data: symbol("XLogRegisterData\0")?,
            insert_record: symbol("XLogInsert\0")?,
        }
    };
    SERVER.get_or_init(|| server);
    Ok(())
}

/// Logs the counts of the tables that this statement has analyzed, and that are still locked for it.
pub(super) fn log_analyzed() {
    let Some(server) = SERVER.get() else { return };
    // SAFETY: called inside a transaction. A relation is used only while it is locked and open.
    worker::each_maintained_relation(|database, table| unsafe {
        let Some((changed, analyzed_at)) = since_analyze(database, table) else { return };
        if analyzed_at < (server.statement_start)() {
            return;
        }
        let relation = (server.open)(table);
        if !relation.is_null() {
            server.log(*relation, changed);
            (server.close)(relation);
        }
    });
}

/// Logs the counts of the tables whose files this transaction has replaced. It is about to commit.
pub(super) fn log_rewritten() {
    let Some(server) = SERVER.get() else { return };
    let mut files = null_mut();
    // SAFETY: called inside a transaction. A list is allocated unless it is empty, and has so many files.
    unsafe {
        if (server.pending_deletes)(true, &raw mut files) == 0 {
            return;
        }
        (server.free)(files);
        let Ok(count @ 1..) = usize::try_from((server.pending_deletes)(false, &raw mut files))
        else {
            return;
        };
        for file @ &[tablespace, database, number] in std::slice::from_raw_parts(files, count) {
            let table = (server.table_of_file)(tablespace, number);
            // A table's first file has its object id, and the WAL shows all of its rows.
            if table == 0 || table == number {
                continue;
            }
            let Some((shared, _)) = since_analyze(database, table) else { continue };
            let own = server.unflushed.map(|count| (server.call)(count, 0, table as usize) as u64);
            let changed = own.into_iter().fold(shared, u64::saturating_add);
            if changed > 0 {
                server.log(*file, changed);
            }
        }
        (server.free)(files);
    }
}

impl Server {
    /// # Safety
    /// No WAL record is under construction.
    unsafe fn log(&self, [tablespace, database, relation]: File, changed: u64) {
        let counts = Counts { changed, ..Counts::default() };
        let entry = Entry { tablespace, database, relation, counts }.encode();
        // SAFETY: the data stays in place until the record is inserted.
        unsafe {
            if (self.in_recovery)() {
                return;
            }
            (self.begin_record)();
            (self.add_data)(REPORT_MARK.as_ptr(), REPORT_MARK.len() as c_int);
            (self.add_data)(entry.as_ptr(), entry.len() as c_int);
            (self.insert_record)(NO_OPERATION.0, NO_OPERATION.1);
        }
    }
}
