//! The assumptions that only a running server can confirm. If one fails, the worker stops the server (rule L121).

use std::ffi::c_int;

use seam::sys;

use super::abi::Server;
use super::locks::{EXCLUSIVE, SHARE_UPDATE_EXCLUSIVE, with_locks};
use crate::checks::{required, unsupported};
use crate::driver;

/// `LOCKTAG_USERLOCK`, which nothing else uses, and `USER_LOCKMETHOD`.
const USER_LOCK: (u8, u8) = (9, 2);

/// `LOCKTAG`.
#[repr(C)]
struct Tag {
    object: [u32; 3],
    part: u16,
    kind: u8,
    method: u8,
}

/// Called before the worker answers the daemon, so before the instance is ready.
pub(super) fn at_start(server: &Server) {
    if check_gate().and_then(|()| check_lock_table(server)).is_err() {
        driver::stop_server();
    }
}

/// This worker was started like any other, so it has met the gate of rule L70 if they do.
fn check_gate() -> Result<(), i32> {
    if crate::sql::has_passed_gate() {
        return Ok(());
    }
    Err(unsupported(&[b"its background workers cannot be held in an inactive copy"]))
}

/// Eviction relies on what the lock table says. Two locks show an entry's size as well as its fields.
fn check_lock_table(server: &Server) -> Result<(), i32> {
    let acquire: unsafe extern "C" fn(*const Tag, c_int, bool, bool) -> c_int =
        required(c"LockAcquire")?;
    let release: unsafe extern "C" fn(*const Tag, c_int, bool) -> bool = required(c"LockRelease")?;
    let ((kind, method), pid) = (USER_LOCK, sys::own_pid());
    let own = [(0, EXCLUSIVE), (1, SHARE_UPDATE_EXCLUSIVE)]
        .map(|(part, bit)| (Tag { object: [0, pid, 0], part, kind, method }, bit));
    let mode = |bit: c_int| bit.trailing_zeros().cast_signed();
    for (tag, bit) in &own {
        // SAFETY: a session's lock needs no transaction, and no other process asks for this one.
        unsafe { acquire(tag, mode(*bit), true, true) };
    }
    let is_listed = with_locks(server, |locks| {
        let listed = locks.iter().filter(|lock| lock.kind == kind && lock.pid == pid.cast_signed());
        own.iter().all(|(_, bit)| listed.clone().any(|lock| lock.held == *bit))
    });
    for (tag, bit) in &own {
        // SAFETY: as above.
        unsafe { release(tag, mode(*bit), true) };
    }
    if is_listed { Ok(()) } else { Err(unsupported(&[b"its lock table cannot be read"])) }
}

/// Called once recovery has ended, before the daemon learns of that. A promotion that has loaded the volume's slots
/// leaves none staged (rule L22); one that has not would lose them.
pub(super) fn after_recovery() {
    if sys::identity(seam::STAGED_SLOTS).is_ok() {
        unsupported(&[b"it was promoted without loading the volume's replication slots"]);
        driver::stop_server();
    }
}
