//! What the server's lock table says about its backends. Reading it waits for no user's lock.

use std::ffi::{CStr, c_int};

use seam::worker::Activity;

use super::abi::{Lock, Server};
use crate::checks::{Constant, Names};

/// `LOCKTAG_RELATION`.
const RELATION: u8 = 0;
/// `LOCKTAG_TRANSACTION`: held by a transaction that has an id.
const TRANSACTION: u8 = 5;
/// `LOCKTAG_VIRTUALTRANSACTION`: held by every transaction, and by the startup process of a hot standby.
const VIRTUAL_TRANSACTION: u8 = 6;
pub(super) const SHARE_UPDATE_EXCLUSIVE: c_int = 1 << 4;
pub(super) const EXCLUSIVE: c_int = 1 << 7;
/// `PG_WAIT_LOCK` and `PG_WAIT_BUFFER_PIN`, the top byte of a wait event.
const WAITS_FOR_A_READER: [u32; 2] = [3, 4];

const KINDS: Names = Names::Function(c"GetLockNameFromTagType");
/// The modes of `DEFAULT_LOCKMETHOD`.
const MODES: Names = Names::InClass(c"GetLockmodeName", 1);
const WAITS: Names = Names::Function(c"pgstat_get_wait_event_type");
pub const CONSTANTS: &[Constant] = &[
    (KINDS, RELATION as c_int, c"relation"),
    (KINDS, TRANSACTION as c_int, c"transactionid"),
    (KINDS, VIRTUAL_TRANSACTION as c_int, c"virtualxid"),
    (MODES, SHARE_UPDATE_EXCLUSIVE.trailing_zeros() as c_int, c"ShareUpdateExclusiveLock"),
    (MODES, EXCLUSIVE.trailing_zeros() as c_int, c"ExclusiveLock"),
    (WAITS, (WAITS_FOR_A_READER[0] << 24) as c_int, c"Lock"),
    (WAITS, (WAITS_FOR_A_READER[1] << 24) as c_int, c"BufferPin"),
];

/// Whether any backend writes or vacuums.
pub fn activity(server: &Server) -> Activity {
    with_locks(server, |locks| Activity {
        is_writing: holders(locks, TRANSACTION).next().is_some(),
        is_vacuuming: locks.iter().any(|lock| lock.held & SHARE_UPDATE_EXCLUSIVE != 0),
    })
}

/// Calls `each` with the database and the id of every relation that this process has locked as VACUUM and ANALYZE do.
pub fn each_maintained_relation(mut each: impl FnMut(u32, u32)) {
    let Ok(server) = super::abi::server() else { return };
    let own = seam::sys::own_pid().cast_signed();
    with_locks(server, |locks| {
        for lock in locks.iter().filter(|lock| lock.pid == own && lock.kind == RELATION) {
            if lock.held & SHARE_UPDATE_EXCLUSIVE != 0 {
                each(lock.object[0], lock.object[1]);
            }
        }
    });
}

/// Signals every backend that is in a transaction, if replay waits for one of them; returns their number.
pub fn signal_readers_if_replay_waits(server: &Server, signal: c_int) -> u64 {
    with_locks(server, |locks| {
        if !holders(locks, VIRTUAL_TRANSACTION).any(|pid| is_blocked_replay(server, pid)) {
            return 0;
        }
        // SAFETY: a look-up in shared memory, then a signal to the backend found, as `pg_cancel_backend` does.
        let signalled = |pid: &c_int| unsafe {
            !(server.BackendPidGetProc)(*pid).is_null() && libc::kill(*pid, signal) == 0
        };
        holders(locks, VIRTUAL_TRANSACTION).filter(signalled).count() as u64
    })
}

/// Whether replay waits for a snapshot, lock or pin of some backend.
pub fn replay_waits_for_a_reader() -> bool {
    super::abi::server().is_ok_and(|server| {
        with_locks(server, |locks| {
            holders(locks, VIRTUAL_TRANSACTION).any(|pid| is_blocked_replay(server, pid))
        })
    })
}

/// Whether the process is the startup process, waiting for a reader's snapshot, lock or pin.
fn is_blocked_replay(server: &Server, pid: c_int) -> bool {
    // SAFETY: `PGPROC`s stay in shared memory for good. An event's name is a static string, or null for no event.
    unsafe {
        let process = (server.AuxiliaryPidGetProc)(pid);
        if process.is_null() {
            return false;
        }
        let event = wait_event_of(server, process).read_volatile();
        let name = (server.pgstat_get_wait_event)(event);
        WAITS_FOR_A_READER.contains(&(event >> 24))
            || (!name.is_null() && CStr::from_ptr(name).to_bytes().starts_with(b"RecoveryConflict"))
    }
}

/// Where the wait event lies in a `PGPROC`: as far into it as this process's own.
pub(super) fn wait_event_of(server: &Server, process: *const u8) -> *const u32 {
    // SAFETY: variables of the program; the first points into what the second does.
    let offset = unsafe { (*server.my_wait_event_info).offset_from(*server.MyProc) };
    process.wrapping_offset(offset).cast()
}

/// The processes that own a lock of this kind.
fn holders(locks: &[Lock], kind: u8) -> impl Iterator<Item = c_int> {
    let owned = move |lock: &&Lock| lock.kind == kind && lock.held & EXCLUSIVE != 0;
    locks.iter().filter(owned).map(|lock| lock.pid).filter(|pid| *pid > 0)
}

pub(super) fn with_locks<T>(server: &Server, read: impl FnOnce(&[Lock]) -> T) -> T {
    // SAFETY: the server returns a private copy of `count` entries in two allocations, which are ours to free.
    unsafe {
        let data = (server.GetLockStatusData)();
        let count = usize::try_from((*data).count).unwrap_or(0);
        let result = read(std::slice::from_raw_parts((*data).locks, count));
        (server.pfree)((*data).locks.cast());
        (server.pfree)(data.cast());
        result
    }
}
