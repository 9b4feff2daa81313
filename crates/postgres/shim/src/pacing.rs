//! Slows a transaction that logs in bulk, so that other sessions' commits do not queue behind its WAL (rule L100).
//!
//! A wait in the WAL's own write or flush would hold up every commit. So it waits in calls on relation files, and only
//! while it holds no lightweight lock. It may hold the relation's extension lock there, or be reading a buffer that
//! others want, so each wait is short and the rest is carried to the next call.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use seam::{BLOCK_BYTES, Board, Mode, sys};

use crate::{process, symbols};

/// A transaction takes one turn for so many bytes of its WAL. A smaller one never waits.
const STEP_BYTES: u64 = 128 << 10;
/// Of WAL that was written without a chance to wait, no more than this counts.
const DEBT_BYTES_MAX: u64 = 16 << 20;
/// It also waits while its WAL is this far ahead of a flush in progress.
const WINDOW_BYTES: u64 = 3 << 20;
/// The longest wait for each block of a call, and for any call.
const BLOCK_WAIT_MILLISECONDS: u64 = 10;
const CALL_WAIT_MILLISECONDS: u64 = 100;

type LockVisitor = unsafe extern "C" fn(*mut c_void, c_int, *mut bool);

/// The start of `WalUsage`.
#[repr(C)]
struct WalUsage {
    records_and_images: [i64; 2],
    bytes: u64,
}

struct Server {
    usage: *const WalUsage,
    /// Not zero while a lightweight lock is held.
    holdoffs: *const u32,
    critical_sections: *const u32,
    /// From PostgreSQL 18 on, which also holds off interrupts in every file call.
    each_held_lock: Option<unsafe extern "C" fn(LockVisitor, *mut bool)>,
    transaction_start: unsafe extern "C" fn() -> u64,
    last_record_end: *const u64,
    flushed: unsafe extern "C" fn(*mut u32) -> u64,
    /// Since PostgreSQL 17 the next function wakes nobody for fewer blocks than this.
    flush_after: *mut c_int,
    wake_wal_writer: unsafe extern "C" fn(u64),
}

// SAFETY: the pointers are to the program's own statics.
unsafe impl Send for Server {}
// SAFETY: as above; only the one thread of a server process uses relation files.
unsafe impl Sync for Server {}

static SERVER: OnceLock<Option<Server>> = OnceLock::new();
/// When the transaction of the last call began.
static TRANSACTION: AtomicU64 = AtomicU64::new(0);
/// This process's WAL bytes that need no turn, or have had one.
static ACCOUNTED: AtomicU64 = AtomicU64::new(0);
/// The uptime at which its last turn begins; zero once it has no reason left to wait.
static TURN: AtomicU64 = AtomicU64::new(0);

/// Finds the server's symbols; other programs have none.
pub fn load() {
    // SAFETY: each field has the type of its symbol's declaration.
    SERVER.get_or_init(|| unsafe {
        Some(Server {
            usage: symbols::function(c"pgWalUsage")?,
            holdoffs: symbols::function(c"InterruptHoldoffCount")?,
            critical_sections: symbols::function(c"CritSectionCount")?,
            each_held_lock: symbols::function(c"ForEachLWLockHeldByMe"),
            transaction_start: symbols::function(c"GetCurrentTransactionStartTimestamp")?,
            last_record_end: symbols::function(c"XactLastRecEnd")?,
            flushed: symbols::function(c"GetFlushRecPtr")?,
            flush_after: symbols::function(c"WalWriterFlushAfter")?,
            wake_wal_writer: symbols::function(c"XLogSetAsyncXactLSN")?,
        })
    });
}

impl Server {
    fn holds_lock(&self) -> bool {
        unsafe extern "C" fn note(_: *mut c_void, _: c_int, is_held: *mut bool) {
            // SAFETY: the variable below.
            unsafe { *is_held = true };
        }
        // SAFETY: variables of this process, and a function that only reads such.
        unsafe {
            let mut is_held = *self.critical_sections != 0;
            match self.each_held_lock {
                Some(each) => each(note, &raw mut is_held),
                None => is_held |= *self.holdoffs != 0,
            }
            is_held
        }
    }

    /// Has the WAL writer ship this transaction's WAL meanwhile, as after an asynchronous commit.
    fn ship(&self) {
        // SAFETY: a process that has written WAL is attached to shared memory, and holds no spinlock in a file call.
        unsafe {
            let setting = self.flush_after.replace(0);
            (self.wake_wal_writer)(*self.last_record_end);
            self.flush_after.write(setting);
        }
    }

    fn unflushed_bytes(&self) -> u64 {
        // SAFETY: as in `ship`.
        unsafe { (*self.last_record_end).saturating_sub((self.flushed)(std::ptr::null_mut())) }
    }
}

/// Called before so many bytes of a relation file are read, written or added.
#[inline]
pub fn pause_if_due(bytes: u64) {
    let Some(Some(server)) = SERVER.get() else { return };
    // SAFETY: a variable of this process, and a function that returns one.
    let (logged, transaction) = unsafe { ((*server.usage).bytes, (server.transaction_start)()) };
    if TRANSACTION.load(Relaxed) != transaction {
        TRANSACTION.store(transaction, Relaxed);
        ACCOUNTED.store(logged, Relaxed);
        TURN.store(0, Relaxed);
    }
    let is_due = logged >= ACCOUNTED.load(Relaxed) + STEP_BYTES || TURN.load(Relaxed) != 0;
    // The checkpointer and the startup process have no transactions.
    if !is_due || transaction == 0 || server.holds_lock() {
        return;
    }
    process::quietly(|| {
        if let Some(board) = process::board().ok().filter(|board| board.mode() == Mode::Write) {
            let limit = (bytes / BLOCK_BYTES * BLOCK_WAIT_MILLISECONDS).min(CALL_WAIT_MILLISECONDS);
            pause(server, board, logged, sys::uptime() + limit);
        }
    });
}

fn pause(server: &Server, board: &Board, logged: u64, deadline: u64) {
    ACCOUNTED.fetch_max(logged.saturating_sub(DEBT_BYTES_MAX), Relaxed);
    while let now = sys::uptime()
        && now < deadline
    {
        let turn = TURN.load(Relaxed);
        if now < turn {
            sys::sleep((turn.min(deadline) - now) as u32);
        } else if logged >= ACCOUNTED.load(Relaxed) + STEP_BYTES {
            ACCOUNTED.fetch_add(STEP_BYTES, Relaxed);
            server.ship();
            TURN.store(board.bulk_pace().take_turn(STEP_BYTES, now), Relaxed);
        } else if board.requested() > board.flushed() && server.unflushed_bytes() > WINDOW_BYTES {
            sys::sleep(1);
        } else {
            return TURN.store(0, Relaxed);
        }
    }
}
