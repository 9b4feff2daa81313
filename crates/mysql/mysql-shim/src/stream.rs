//! The ordered stream of events to the daemon, and the waits for its durability (rules M1, M2). On a replica there is
//! no stream: nothing is sent, and nothing waits.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard};

use mysql_seam::{Event, SharedBoard};

use crate::support::{fatal, lock};

/// A larger buffer is freed after its event.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

thread_local! {
    /// The last file operation of this thread. The server replies after some without a sync.
    static OWN: Cell<u64> = const { Cell::new(0) };
}

pub struct Stream {
    fd: Option<c_int>,
    board: &'static SharedBoard,
    buffer: Mutex<Vec<u8>>,
    sent: AtomicU64,
}

/// The right to send. Held across a file operation and its event, so that both have the same order.
pub struct Sender<'a> {
    stream: &'a Stream,
    buffer: MutexGuard<'a, Vec<u8>>,
}

impl Stream {
    pub fn new(fd: Option<c_int>, board: &'static SharedBoard) -> Stream {
        Stream { fd, board, buffer: Mutex::default(), sent: AtomicU64::new(0) }
    }

    pub fn sender(&self) -> Sender<'_> {
        Sender { stream: self, buffer: lock(&self.buffer) }
    }

    /// Waits until every event so far is durable.
    pub fn sync(&self) {
        self.board.wait_durable(self.sent.load(SeqCst));
    }

    /// Waits until this thread's file operations are durable.
    pub fn sync_own(&self) {
        self.board.wait_durable(OWN.get());
    }
}

impl Sender<'_> {
    pub fn send(&mut self, event: Event<'_>) {
        let Some(fd) = self.stream.fd else { return };
        event.encode(&mut self.buffer);
        if ipc::socket::send(fd, &self.buffer, true).is_err() {
            fatal("the daemon is gone");
        }
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        let count = self.stream.sent.fetch_add(1, SeqCst) + 1;
        if !matches!(event, Event::Redo(..) | Event::Open { is_empty: false, .. }) {
            OWN.set(count);
        }
    }
}
