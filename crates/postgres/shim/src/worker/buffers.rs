//! A short-lived background worker that reads the writer's working set into a replica's free shared buffers (rule L101).
//!
//! Each run is a transaction of its own, so replay never waits long for its lock. An error ends the process.

use std::ffi::{c_int, c_void};

use seam::buffers::{self, Run};
use seam::{descriptor, socket};

use super::abi::{self, Server};
use crate::{process, symbols};

const ACCESS_SHARE_LOCK: c_int = 1;
const MAIN_FORK: c_int = 0;
/// `BGWORKER_BYPASS_ALLOWCONN`.
const EVEN_IF_CLOSED: u32 = 1;
/// The worker waits for the daemon so many times for so long, and handles signals in between.
const WAITS_MAX: u32 = 100;
const WAIT_MILLISECONDS: u16 = 20;

struct Reader {
    connect: unsafe extern "C" fn(u32, u32, u32),
    terminate_handler: *const c_void,
    process_interrupts: unsafe extern "C" fn(),
    begin: unsafe extern "C" fn(),
    commit: unsafe extern "C" fn(),
    relation_of_file: unsafe extern "C" fn(u32, u32) -> u32,
    try_lock: unsafe extern "C" fn(u32, c_int) -> bool,
    open: unsafe extern "C" fn(u32, c_int) -> *mut c_void,
    close: unsafe extern "C" fn(*mut c_void, c_int),
    blocks: unsafe extern "C" fn(*mut c_void, c_int) -> u32,
    has_free_buffer: unsafe extern "C" fn() -> bool,
    pin: unsafe extern "C" fn(*mut c_void, u32) -> c_int,
    unpin: unsafe extern "C" fn(c_int),
}

impl Reader {
    fn find() -> Option<Reader> {
        // SAFETY: each field has the type of its symbol's declaration.
        unsafe {
            Some(Reader {
                connect: symbols::function(c"BackgroundWorkerInitializeConnectionByOid")?,
                terminate_handler: symbols::function(c"die")?,
                process_interrupts: symbols::function(c"ProcessInterrupts")?,
                begin: symbols::function(c"StartTransactionCommand")?,
                commit: symbols::function(c"CommitTransactionCommand")?,
                relation_of_file: symbols::function(c"RelidByRelfilenode")?,
                try_lock: symbols::function(c"ConditionalLockRelationOid")?,
                open: symbols::function(c"try_relation_open")?,
                close: symbols::function(c"relation_close")?,
                blocks: symbols::function(c"RelationGetNumberOfBlocksInFork")?,
                has_free_buffer: symbols::function(c"have_free_buffer")?,
                pin: symbols::function(c"ReadBuffer")?,
                unpin: symbols::function(c"ReleaseBuffer")?,
            })
        }
    }

    /// Not after a promotion: a writer builds indexes past its buffers.
    fn may_read(&self, server: &Server) -> bool {
        // SAFETY: both only look at shared memory, to which every worker is attached.
        unsafe { (server.RecoveryInProgress)() && (self.has_free_buffer)() }
    }

    /// Passes over a relation that is gone or locked, and blocks beyond its end.
    ///
    /// # Safety
    /// The process is in a transaction.
    unsafe fn read(&self, server: &Server, run: Run) {
        // SAFETY: the relation is used only while it is locked and open.
        unsafe {
            let id = (self.relation_of_file)(run.tablespace, run.relation);
            if id == 0 || !(self.try_lock)(id, ACCESS_SHARE_LOCK) {
                return;
            }
            let relation = (self.open)(id, ACCESS_SHARE_LOCK);
            if relation.is_null() {
                return;
            }
            let end = run.first.saturating_add(run.count).min((self.blocks)(relation, MAIN_FORK));
            for block in (run.first..end).take_while(|_| self.may_read(server)) {
                (self.unpin)((self.pin)(relation, block));
            }
            (self.close)(relation, ACCESS_SHARE_LOCK);
        }
    }
}

/// Whether a worker would read anything.
pub(super) fn has_room(server: &Server) -> bool {
    Reader::find().is_some_and(|reader| reader.may_read(server))
}

#[unsafe(no_mangle)]
extern "C" fn sixfold_buffers_main(database: usize) {
    let (Ok(server), Some(reader)) = (abi::server(), Reader::find()) else { return };
    let path = process::instance().map(buffers::socket_path);
    let Some(Ok(fd)) = path.as_ref().map(socket::connect_to) else { return };
    // SAFETY: a background worker's usual start and transactions.
    unsafe {
        (server.pqsignal)(libc::SIGTERM, reader.terminate_handler);
        (server.BackgroundWorkerUnblockSignals)();
        (reader.connect)(database as u32, 0, EVEN_IF_CLOSED);
        let has_work = |_| {
            (reader.process_interrupts)();
            descriptor::is_readable(fd, WAIT_MILLISECONDS.into())
        };
        let read = |run| {
            (reader.begin)();
            reader.read(server, run);
            (reader.commit)();
        };
        while reader.may_read(server)
            && (0..WAITS_MAX).any(has_work)
            && buffers::answer(fd, read).is_ok()
        {}
    }
}
