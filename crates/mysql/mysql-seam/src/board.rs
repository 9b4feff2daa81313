//! The shared memory: how much of the stream is durable, the lease, and the cache's counters.

#![expect(unsafe_code, reason = "shared memory")]

use std::ops::Deref;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};
use std::time::Duration;

use ipc::sys::{self, Mapping};

use crate::peers::{BLOCKS, block};

/// All zeros is a valid start: nothing durable, and no lease.
#[derive(Debug)]
#[repr(C)]
pub struct Board {
    /// Events of the stream whose effects have a write quorum.
    durable: AtomicU64,
    /// Changes with `durable`, for the futex.
    turn: AtomicU32,
    /// Clients may be answered until this [`sys::uptime`].
    lease_end: AtomicU64,
    /// The threads that wait for a page from storage, each at a place that its id gives.
    fetching: [AtomicU32; 1024],
    /// The volume is at its size limit.
    pub is_full: AtomicBool,
    /// The global database's RPO limit is exceeded, so the daemon publishes nothing as durable.
    pub is_paused: AtomicBool,
    /// Binary logs with a lower number are still being copied from storage, and must not be opened.
    pub binlogs_missing_below: AtomicU64,
    /// Pages in the local files.
    pub resident_pages: AtomicU64,
    /// Of those, the pages that a replica has changed and cannot evict.
    pub private_pages: AtomicU64,
    /// Pages evicted so far.
    pub evicted_pages: AtomicU64,
    /// Pages to evict, whatever the cache's size, because the disk is nearly full. The daemon sets it.
    pub surplus_pages: AtomicU64,
    /// A write has found the disk full. The daemon clears it.
    pub was_disk_full: AtomicBool,
    /// Changed pages that a replica keeps in memory because the disk is full.
    pub overflow_pages: AtomicU64,
    /// The server has accepted its options, recovered its engines and opened its port.
    pub has_recovered: AtomicBool,
    /// Which of the library's three hooks have run in a session of the daemon's.
    pub hooks_seen: [AtomicBool; 3],
    /// Noted statements have overlapped for too long, so each is to pause when it ends.
    pub wants_quiet: AtomicBool,
    /// Open client connections.
    pub clients: AtomicU64,
    /// The server is to close connections that ping, or have been idle for minutes.
    #[doc(hidden)]
    pub closes_unused: AtomicBool,
    /// It is to close those that are idle for a moment too.
    pub closes_idle: AtomicBool,
    /// It is to close the others too, between transactions.
    pub closes_busy: AtomicBool,
    /// It follows no more, and is to close every connection that holds no snapshot.
    #[doc(hidden)]
    pub closes_stale: AtomicBool,
    /// The age of the oldest commit that a replica's server may lack.
    #[doc(hidden)]
    pub lag_ms: AtomicU64,
    /// It follows no more.
    #[doc(hidden)]
    pub has_stopped: AtomicBool,
    /// It would follow, but storage does not say whether there are new commits.
    #[doc(hidden)]
    pub is_lag_unknown: AtomicBool,
    /// It has been given its predecessor's cache.
    #[doc(hidden)]
    pub is_warm: AtomicBool,
    /// Its number among the servers of a replica, which gives its block of ids.
    #[doc(hidden)]
    pub number: AtomicU64,
    /// How many connection ids it has given out.
    #[doc(hidden)]
    pub used_ids: AtomicU64,
    /// For each block of ids: one more than the number of the replica's server that has it, or zero.
    servers: [AtomicU64; BLOCKS],
    /// The [`Damage`] over which the server has stopped, or zero.
    damage: AtomicU8,
    /// Where that is, as text that ends at the first zero.
    damaged_place: [AtomicU8; 256],
}

/// A fault of the local disk that no fetch repairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A block is not as it was written, and storage does not have it.
    Lost = 1,
    /// A file cannot be written.
    Unwritable = 2,
}

impl Board {
    /// Says why the server is about to stop. The first report counts.
    #[doc(hidden)]
    pub fn set_damage(&self, damage: Damage, place: &str) {
        if self.damage.compare_exchange(0, damage as u8, SeqCst, SeqCst).is_ok() {
            for (cell, byte) in self.damaged_place.iter().zip(place.bytes()) {
                cell.store(byte, SeqCst);
            }
        }
    }

    /// The damage over which the server has stopped, and where it is.
    #[doc(hidden)]
    #[must_use]
    pub fn damage(&self) -> Option<(Damage, String)> {
        let stored = self.damage.load(SeqCst);
        let damage =
            [Damage::Lost, Damage::Unwritable].into_iter().find(|kind| *kind as u8 == stored)?;
        let bytes = self.damaged_place.iter().map(|cell| cell.load(SeqCst));
        Some((damage, bytes.take_while(|byte| *byte != 0).map(char::from).collect()))
    }

    /// Holds this thread id while that thread waits for a page from storage.
    #[doc(hidden)]
    #[must_use]
    pub fn fetch_mark(&self, thread: u32) -> Option<&AtomicU32> {
        self.fetching.get(thread as usize % self.fetching.len())
    }

    /// Gives the numbers of the replica's servers that may have clients.
    #[doc(hidden)]
    pub fn set_servers(&self, numbers: &[u64]) {
        for (index, cell) in self.servers.iter().enumerate() {
            let owner = numbers.iter().find(|number| block(**number) == index);
            cell.store(owner.map_or(0, |number| number + 1), SeqCst);
        }
    }

    /// Those numbers, without this server's own.
    #[doc(hidden)]
    pub fn peers(&self) -> impl Iterator<Item = u64> {
        let numbers = self.servers.iter().filter_map(|cell| cell.load(SeqCst).checked_sub(1));
        numbers.filter(|number| *number != self.number.load(SeqCst))
    }

    /// Publishes that the first `events` are durable.
    pub fn set_durable(&self, events: u64) {
        self.durable.store(events, SeqCst);
        self.turn.fetch_add(1, SeqCst);
        sys::futex_wake_all(&self.turn);
    }

    /// Events that are durable.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.durable.load(SeqCst)
    }

    /// Returns once the first `events` are durable, and never otherwise.
    pub fn wait_durable(&self, events: u64) {
        loop {
            let turn = self.turn.load(SeqCst);
            if self.durable() >= events {
                return;
            }
            sys::futex_wait(&self.turn, turn, 1000);
        }
    }

    /// Lets the server answer clients for so long.
    pub fn set_lease(&self, left: Duration) {
        let left = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        self.lease_end.store(sys::uptime().saturating_add(left), SeqCst);
    }

    /// Returns once the file at this path is complete.
    pub fn wait_for_file(&self, path: &[u8]) {
        let Some(number) = binlog_number(path) else { return };
        while number < self.binlogs_missing_below.load(SeqCst) {
            sys::sleep(2);
        }
    }

    /// Returns once clients may be answered.
    pub fn wait_for_lease(&self) {
        while sys::uptime() >= self.lease_end.load(SeqCst) {
            sys::sleep(5);
        }
    }
}

/// The number of a binary log, given its path in the data directory.
#[must_use]
pub fn binlog_number(path: &[u8]) -> Option<u64> {
    str::from_utf8(path.strip_prefix(b"binlog.")?).ok()?.parse().ok()
}

/// A mapped [`Board`].
#[derive(Debug)]
pub struct SharedBoard(Mapping);

impl SharedBoard {
    /// Maps a file, which gets the size of a board.
    ///
    /// # Errors
    /// The system's.
    pub fn map(fd: i32) -> std::io::Result<SharedBoard> {
        let bytes = size_of::<Board>();
        let mapping = sys::resize(fd, bytes as u64).and_then(|()| Mapping::shared(fd, bytes));
        mapping.map(SharedBoard).map_err(std::io::Error::from_raw_os_error)
    }
}

impl Deref for SharedBoard {
    type Target = Board;

    fn deref(&self) -> &Board {
        // SAFETY: the mapping is aligned, large enough and lives as long as `self`; a board has only atomics.
        unsafe { self.0.start().cast().as_ref() }
    }
}
