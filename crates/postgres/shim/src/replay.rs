//! Replay, and what a standby adds: where it is, told to the driver by whoever misses or writes a block.
//!
//! PostgreSQL exports functions that tell it from shared memory. They are called only in processes
//! of a standby (the board says so), which read relations only once they are attached to that memory.
//! [`hook`] keeps replay going over pages on which it would stop, and `cold` lets a standby leave out pages that it does not have.

mod abi;
mod cold;
mod hook;

pub mod hold;

use std::ffi::c_void;
use std::ops::Range;
use std::sync::atomic::{AtomicPtr, Ordering::SeqCst};

use seam::{Board, Mode, Page, SegmentName};

pub use self::cold::{forget_free_space, skips_in};
use crate::{process, symbols};

/// `GetXLogReplayRecPtr`: end of the last record replayed.
static REPLAYED: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
/// `GetCurrentReplayRecPtr`: the same, or the end of the record being replayed.
static UNDER_WAY: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

/// `InRecovery`: whether the process replays the log.
static IN_RECOVERY: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

/// `RecoveryInProgress`: whether the server may not write yet, whoever asks.
static RECOVERS: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

/// Finds the server's functions; other programs have none.
pub fn load() {
    let find = |name| symbols::address(name).unwrap_or_default();
    REPLAYED.store(find(c"GetXLogReplayRecPtr"), SeqCst);
    UNDER_WAY.store(find(c"GetCurrentReplayRecPtr"), SeqCst);
    IN_RECOVERY.store(find(c"InRecovery"), SeqCst);
    RECOVERS.store(find(c"RecoveryInProgress"), SeqCst);
    hook::install();
}

/// Whether this program is the server, not one that it has started.
pub fn is_server() -> bool {
    !REPLAYED.load(SeqCst).is_null()
}

/// Whether this process replays the log: what fails there ends the server.
pub fn in_recovery() -> bool {
    let flag = IN_RECOVERY.load(SeqCst).cast::<u8>();
    // SAFETY: a `bool` of the program, there as long as the process.
    !flag.is_null() && unsafe { flag.read_volatile() } != 0
}

/// The answer of one of the two; none in a program that is not a server.
fn call(function: &AtomicPtr<c_void>) -> Option<u64> {
    let function = function.load(SeqCst);
    if function.is_null() {
        return None;
    }
    // SAFETY: both are `XLogRecPtr f(TimeLineID *)`, and take a null pointer for "not wanted".
    unsafe {
        let function: extern "C" fn(*mut u32) -> u64 = std::mem::transmute(function);
        Some(function(std::ptr::null_mut()))
    }
}

/// Whether the server is a replica's.
pub fn follows() -> bool {
    process::board().is_ok_and(|board| board.mode() == Mode::Follow)
}

/// Whether the server of a replica takes writes. Only the driver may make it a writer, which it says on the board first.
pub fn has_left_recovery() -> bool {
    let function = RECOVERS.load(SeqCst);
    if function.is_null() || !follows() {
        return false;
    }
    // SAFETY: it is `bool f(void)`, and whoever flushes the log is attached to the memory that it reads.
    unsafe {
        let function: extern "C" fn() -> bool = std::mem::transmute(function);
        !function()
    }
}

/// Before a block is fetched: pages come as of the last record replayed, never newer.
///
/// # Errors
/// EIO when a standby cannot tell where it is.
pub fn note_replayed() -> Result<(), i32> {
    let board = process::board()?;
    if board.mode() == Mode::Follow {
        board.note_replayed(call(&REPLAYED).ok_or(libc::EIO)?);
    }
    Ok(())
}

/// Before a block is written: no record beyond this shows in it.
pub fn note_under_way(board: &Board, name: &SegmentName, blocks: Range<u32>, page: Option<&Page>) {
    if board.mode() == Mode::Follow {
        // A server that cannot tell pins what it writes for good.
        let end = call(&UNDER_WAY).unwrap_or(u64::MAX);
        board.note_under_way(end);
        if let Some(checks) = board.checks() {
            for block in blocks {
                if hook::HOOK.get().is_none() {
                    // Nothing tells which blocks the record has.
                    checks.note_markable(name, block, end);
                }
                checks.note_under_way(name, block, page, end);
            }
        }
    }
}
