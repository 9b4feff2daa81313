//! Which relation files may still grow when the volume or the cache is at its limit (rule L150).
//!
//! Freeing space takes some: `TRUNCATE` builds empty indexes before it drops the old ones, `VACUUM` creates maps, and
//! both add rows to the system catalogs. Such statements draw on a reserve, and whatever is freed refills it.

use std::ffi::c_int;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering::Relaxed};

use seam::{SegmentName, sys};

use crate::symbols::{self, Backend};
use crate::{process, replay};

/// What `TRUNCATE` and `DROP` may add.
pub const WHOLE_BYTES: u64 = 64 << 20;
/// What `VACUUM` and its like may add. A rewrite that does not fit must leave the rest to them.
pub const MAINTENANCE_BYTES: u64 = WHOLE_BYTES / 2;
/// `FSM_FORKNUM` and `VISIBILITYMAP_FORKNUM`. A map's size is bounded by its relation's.
const MAP_FORKS: [u32; 2] = [1, 2];

/// Bytes in use, in memory that all children of the postmaster share; null in other programs.
static USED: AtomicPtr<AtomicU64> = AtomicPtr::new(std::ptr::null_mut());
/// How much of the reserve may be in use after this process has drawn on it.
static ALLOWANCE: AtomicU64 = AtomicU64::new(0);

/// Called once, in the postmaster. If it fails, there is no reserve.
pub fn share() {
    let (access, flags) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_ANONYMOUS);
    let bytes = size_of::<AtomicU64>();
    // SAFETY: a new mapping, at an address that the kernel chooses.
    let memory = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, flags, -1, 0) };
    if memory != libc::MAP_FAILED {
        USED.store(memory.cast(), Relaxed);
    }
}

fn used() -> Option<&'static AtomicU64> {
    // SAFETY: null, or a mapping that is never removed.
    unsafe { USED.load(Relaxed).as_ref() }
}

/// Sets the allowance of this process's statement.
pub fn allow(bytes: u64) {
    ALLOWANCE.store(bytes, Relaxed);
}

/// Parallel workers add blocks only when they vacuum an index. A trigger's writes are ordinary ones.
fn allowance() -> u64 {
    // SAFETY: an `int` of the program, and a function that returns one and ignores its argument.
    let (is_parallel, is_trigger) = unsafe {
        let number = symbols::function::<*const c_int>(c"ParallelWorkerNumber");
        let depth = symbols::function::<extern "C" fn(usize) -> usize>(c"pg_trigger_depth");
        (number.is_some_and(|number| *number >= 0), depth.is_some_and(|depth| depth(0) != 0))
    };
    if is_trigger {
        0
    } else if is_parallel || symbols::backend() == Some(Backend::Vacuum) {
        MAINTENANCE_BYTES
    } else {
        ALLOWANCE.load(Relaxed)
    }
}

/// The bytes of the reserve that it takes for a file to reach `end`. Replay takes none: a refusal would end the server.
fn cost(fd: c_int, name: &SegmentName, end: u64) -> Result<u64, i32> {
    if !process::board()?.no_room() {
        used().filter(|used| used.load(Relaxed) != 0).inspect(|used| used.store(0, Relaxed));
        return Ok(0);
    }
    if replay::in_recovery() || MAP_FORKS.contains(&name.fork) {
        return Ok(0);
    }
    Ok(end.saturating_sub(sys::file_bytes(fd)?))
}

/// Lets a relation's file reach `end`. What the reserve does not cover waits for an eviction that may make room
/// (`seam` H19).
///
/// # Errors
/// ENOSPC when it may not grow.
pub fn admit(fd: c_int, name: &SegmentName, end: u64) -> Result<(), i32> {
    let bytes = cost(fd, name, end)?;
    if bytes == 0 {
        return Ok(());
    }
    let allowance = allowance();
    let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= allowance);
    let drawn = used().and_then(|used| used.try_update(Relaxed, Relaxed, add).ok());
    if drawn.is_some() || process::board()?.await_room() { Ok(()) } else { Err(libc::ENOSPC) }
}

/// Slows down a session that adds these blocks to a cache at its limit (`seam` H22). Auxiliary processes go on: eviction
/// may be waiting for replay, and a shutdown's checkpoint has a deadline.
pub fn pace(blocks: impl Iterator) -> Result<(), i32> {
    let budget = process::board()?.cache_budget();
    if budget.is_set() && symbols::serves_a_client() {
        budget.spend(blocks);
    }
    Ok(())
}

/// Whether [`admit`] would refuse.
pub fn refuses(fd: c_int, name: &SegmentName, end: u64) -> bool {
    let fits = |bytes: u64| {
        used().is_some_and(|used| used.load(Relaxed).saturating_add(bytes) <= allowance())
    };
    cost(fd, name, end).is_ok_and(|bytes| bytes > 0 && !fits(bytes))
}

/// A relation's file has become so much shorter.
pub fn refill(name: &SegmentName, bytes: u64) {
    if let Some(used) = used().filter(|_| !MAP_FORKS.contains(&name.fork)) {
        let subtract = |used: u64| (used > 0).then(|| used.saturating_sub(bytes));
        used.try_update(Relaxed, Relaxed, subtract).ok(); // it may be full
    }
}
