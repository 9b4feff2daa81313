//! The ordered stream of events to the daemon, and the waits for its durability (rules M1, M2). On a replica there is
//! no stream: nothing is sent, and nothing waits.
//!
//! Redo is held back until something depends on it, so that a commit's redo and binary log travel in one batch.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI32, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use mysql_seam::images::MysqlEvent;
use mysql_seam::{Event, Note, SharedBoard, binlog_number};

use crate::support::{fatal, lock};

/// A larger buffer is freed after its event.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
const HELD_BYTES_MAX: usize = 64 << 10;
const NO_FILE: c_int = -1;

thread_local! {
    /// The last file operation of this thread. The server replies after some without a sync.
    static OWN: Cell<u64> = const { Cell::new(0) };
}

pub struct Stream {
    fd: Option<c_int>,
    board: &'static SharedBoard,
    state: Mutex<State>,
    /// The redo up to here is known to be durable.
    durable_lsn: AtomicU64,
    /// The count of events up to the last sync that was left to the binary log's.
    deferred: AtomicU64,
    /// The binary log that is being written. The server goes on without one after some errors.
    binlog: AtomicI32,
}

struct State {
    held: Vec<u8>,
    /// Events so far, including those that are held.
    events: u64,
    /// Where their redo ends.
    lsn: u64,
    /// The number and the length of the binary log that is being written.
    binlog_end: Option<(u64, u64)>,
}

/// The right to send. Held across an operation on a name and its event, so that both have the same order. A file's own
/// lock does that for its content.
pub struct Sender<'a> {
    stream: &'a Stream,
    state: MutexGuard<'a, State>,
}

impl Stream {
    pub fn new(fd: Option<c_int>, board: &'static SharedBoard, lsn: u64) -> Stream {
        let state = Mutex::new(State { held: Vec::new(), events: 0, lsn, binlog_end: None });
        Stream {
            fd,
            board,
            state,
            durable_lsn: lsn.into(),
            deferred: 0.into(),
            binlog: NO_FILE.into(),
        }
    }

    pub fn sender(&self) -> Sender<'_> {
        Sender { stream: self, state: lock(&self.state) }
    }

    /// Waits until every event so far is durable.
    pub fn sync(&self) {
        let mut sender = self.sender();
        sender.flush();
        let State { events, lsn, .. } = *sender.state;
        drop(sender);
        self.board.wait_durable(events);
        self.durable_lsn.fetch_max(lsn, SeqCst);
    }

    /// Leaves that wait to the commit's sync of the binary log, and at the latest to this thread's reply.
    pub fn sync_with_binlog(&self) {
        if self.binlog.load(SeqCst) == NO_FILE {
            return self.sync();
        }
        OWN.set(lock(&self.state).events);
        self.deferred.fetch_max(OWN.get(), SeqCst);
    }

    /// Waits until this thread's file operations are durable, and if asked, the redo whose sync any thread has deferred.
    pub fn sync_own(&self, with_deferred: bool) {
        let events = OWN.get().max(if with_deferred { self.deferred.load(SeqCst) } else { 0 });
        if self.board.durable() < events {
            self.sender().flush();
            self.board.wait_durable(events);
        }
    }

    /// Waits until storage can build a page with this LSN.
    pub fn sync_redo(&self, lsn: u64) {
        if lsn > self.durable_lsn.load(SeqCst) {
            self.sync();
        }
    }

    pub fn binlog_end(&self) -> Option<(u64, u64)> {
        lock(&self.state).binlog_end
    }

    pub fn on_close(&self, fd: c_int) {
        self.binlog.compare_exchange(fd, NO_FILE, SeqCst, SeqCst).ok(); // usually it is another file
    }
}

impl Sender<'_> {
    pub fn send(&mut self, event: Event<'_>) {
        if self.stream.fd.is_none() {
            return;
        }
        self.track(event);
        event.encode(&mut self.state.held);
        self.state.events += 1;
        if !matches!(event, Event::Redo(..)) || self.state.held.len() > HELD_BYTES_MAX {
            self.flush();
        }
        if !matches!(event, Event::Redo(..) | Event::Open { is_empty: false, .. }) {
            OWN.set(self.state.events);
        }
    }

    /// Only on a writer. Returns the count of events up to this one.
    pub fn send_for_mysql(&mut self, event: MysqlEvent<'_>) -> u64 {
        event.encode(&mut self.state.held);
        self.state.events += 1;
        self.flush();
        self.state.events
    }

    /// Only on a writer.
    pub fn note(&mut self, note: Note) {
        note.encode(&mut self.state.held);
        self.state.events += 1;
        // The others are made under a lock of the server's, and matter only to the events after them.
        if matches!(note, Note::End(_)) {
            self.flush();
            OWN.set(self.state.events);
        }
    }

    fn track(&mut self, event: Event<'_>) {
        match event {
            Event::Redo(start, bytes) => self.state.lsn = start + bytes.len() as u64,
            Event::Open { handle, path, is_empty: true }
                if let Some(number) = binlog_number(path) =>
            {
                self.stream.binlog.store(handle as c_int, SeqCst);
                self.state.binlog_end = Some((number, 0));
            }
            Event::Write { handle, at, bytes }
                if handle as c_int == self.stream.binlog.load(SeqCst) =>
            {
                if let Some((_, length)) = &mut self.state.binlog_end {
                    *length = (at + bytes.len() as u64).max(*length);
                }
            }
            _ => {}
        }
    }

    fn flush(&mut self) {
        let held = &mut self.state.held;
        let Some(fd) = self.stream.fd.filter(|_| !held.is_empty()) else { return };
        if ipc::socket::send(fd, held, true).is_err() {
            fatal("the daemon is gone");
        }
        held.clear();
        held.shrink_to(BUFFER_BYTES_KEPT);
    }
}
