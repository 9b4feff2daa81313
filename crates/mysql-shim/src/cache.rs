//! Tablespace files as a bounded cache. A hole is a page that is not cached (rule M3).
//!
//! The server writes a page only after its redo is durable, so a writer may evict any page at any time. A replica's
//! writes exist nowhere else and stay. A page's lock is held across each read, fetch, write and eviction.

use std::collections::{HashMap, VecDeque};
use std::ffi::{CString, c_int};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use innodb::page::{self, PAGE_BYTES};
use mysql_seam::{PageRequest, Setup, SharedBoard};

use crate::raw::{self, Outcome, fatal, lock};

const PAGE: u64 = PAGE_BYTES as u64;
const LOCKS: usize = 1024;

/// A tablespace's file.
pub struct Space {
    /// `None` for one that a replica has created, which storage does not know.
    pub id: Option<u32>,
    /// Where the file is; `None` once it is deleted. Locked while it moves.
    pub path: Mutex<Option<CString>>,
    /// Unique in this process.
    serial: u32,
}

impl Space {
    pub fn new(id: Option<u32>, path: CString) -> Arc<Space> {
        static SERIAL: AtomicU32 = AtomicU32::new(0);
        Arc::new(Space { id, path: Mutex::new(Some(path)), serial: SERIAL.fetch_add(1, Relaxed) })
    }
}

/// The pages in the local files.
#[derive(Default)]
struct Resident {
    /// Whether each is private to this replica, by serial and page.
    pages: HashMap<(u32, u32), bool>,
    /// Candidates for eviction, oldest first.
    queue: VecDeque<(Arc<Space>, u32)>,
}

pub struct Cache {
    /// By path relative to the data directory.
    pub spaces: Mutex<HashMap<Vec<u8>, Arc<Space>>>,
    board: &'static SharedBoard,
    is_replica: bool,
    compares_writes: bool,
    pages_max: usize,
    locks: Vec<Mutex<()>>,
    resident: Mutex<Resident>,
    /// Sockets to the daemon that no thread is using.
    sockets: Mutex<Vec<c_int>>,
    socket_returned: Condvar,
}

impl Cache {
    pub fn new(setup: &Setup, board: &'static SharedBoard, sockets: Vec<c_int>) -> Cache {
        let space = |(id, path): &(u32, Vec<u8>)| {
            (path.clone(), Space::new(Some(*id), crate::paths::absolute(setup, path)))
        };
        Cache {
            spaces: Mutex::new(setup.spaces.iter().map(space).collect()),
            board,
            is_replica: setup.is_replica,
            compares_writes: setup.compares_writes && !setup.is_replica,
            pages_max: if setup.compares_writes { 0 } else { setup.cache_pages as usize },
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
            resident: Mutex::default(),
            sockets: Mutex::new(sockets),
            socket_returned: Condvar::new(),
        }
    }

    fn lock_page(&self, space: &Space, number: u32) -> MutexGuard<'_, ()> {
        lock(&self.locks[(space.serial as usize * 61 + number as usize) % LOCKS])
    }

    pub fn read(&self, fd: c_int, space: &Arc<Space>, into: &mut [u8], at: u64) -> Outcome {
        if into.len() != PAGE_BYTES || !at.is_multiple_of(PAGE) {
            return self.read_range(fd, space, into, at);
        }
        let number = (at / PAGE) as u32;
        let guard = self.lock_page(space, number);
        let length = raw::pread(fd, into, at)?;
        if length < PAGE.cast_signed() {
            return Ok(length);
        }
        if !page::is_blank(into) {
            self.note(space, number, false);
        } else if self.fetch(space, number, into) && self.pages_max > 0 {
            self.keep(fd, space, number, into);
        }
        drop(guard);
        self.evict();
        Ok(length)
    }

    /// The server reads other sizes only when it opens a file. What is fetched for that is not kept.
    fn read_range(&self, fd: c_int, space: &Space, into: &mut [u8], at: u64) -> Outcome {
        let (first, skip) = ((at / PAGE) as u32, (at % PAGE) as usize);
        let mut pages = vec![0; (skip + into.len()).next_multiple_of(PAGE_BYTES)];
        let mut length = 0usize;
        for (page, number) in pages.chunks_mut(PAGE_BYTES).zip(first..) {
            let _guard = self.lock_page(space, number);
            length += raw::pread(fd, page, u64::from(number) * PAGE)? as usize;
        }
        pages.truncate(length.next_multiple_of(PAGE_BYTES));
        if pages.chunks(PAGE_BYTES).any(page::is_blank) {
            let mut stored = vec![0; pages.len()];
            self.fetch(space, first, &mut stored);
            let pairs = pages.chunks_mut(PAGE_BYTES).zip(stored.chunks(PAGE_BYTES));
            for (local, stored) in pairs.filter(|(local, _)| page::is_blank(local)) {
                local.copy_from_slice(stored);
            }
        }
        let found = pages.get(skip..length.min(skip + into.len())).unwrap_or_default();
        into[..found.len()].copy_from_slice(found);
        Ok(found.len() as i64)
    }

    pub fn write(&self, fd: c_int, space: &Arc<Space>, from: &[u8], at: u64) -> Outcome {
        if !at.is_multiple_of(PAGE) {
            fatal("the server wrote into the middle of a page");
        }
        for (bytes, number) in from.chunks(PAGE_BYTES).zip((at / PAGE) as u32..) {
            let _guard = self.lock_page(space, number);
            if self.is_replica {
                let written = raw::pwrite(fd, bytes, u64::from(number) * PAGE)?;
                if written < bytes.len() as i64 {
                    return Err(libc::ENOSPC);
                }
                self.note(space, number, true);
            } else if self.compares_writes {
                self.compare(space, number, bytes);
                punch(fd, number);
            } else {
                self.keep(fd, space, number, bytes);
            }
        }
        self.evict();
        Ok(from.len() as i64)
    }

    /// Caches a page that storage has. If the disk is full or the page is compressed, it leaves a hole instead.
    fn keep(&self, fd: c_int, space: &Arc<Space>, number: u32, bytes: &[u8]) {
        let is_whole = bytes.len() == PAGE_BYTES;
        if is_whole && raw::pwrite(fd, bytes, u64::from(number) * PAGE) == Ok(PAGE.cast_signed()) {
            self.note(space, number, false);
        } else {
            punch(fd, number);
        }
    }

    fn compare(&self, space: &Space, number: u32, written: &[u8]) {
        let mut stored = vec![0; PAGE_BYTES];
        if page::is_blank(written) || page::is_compressed(written) {
            return;
        }
        let exists = self.fetch(space, number, &mut stored);
        let Some(at) = written.iter().zip(&stored).position(|(ours, theirs)| ours != theirs) else {
            return;
        };
        // The log drops a tablespace before the server has finished writing to it.
        if exists || self.fetch(space, 0, &mut vec![0; PAGE_BYTES]) {
            let (id, ours, theirs) = (space.id, page::lsn(written), page::lsn(&stored));
            fatal(&format!(
                "page {number} of tablespace {id:?} differs from storage at byte {at} (LSN {ours} \
                 here, {theirs} there)"
            ));
        }
    }

    /// Fills `into` with pages from storage; returns whether any exists. Waits for as long as storage is away.
    fn fetch(&self, space: &Space, first: u32, into: &mut [u8]) -> bool {
        let Some(space) = space.id else { return false };
        let request = PageRequest { space, first, count: (into.len() / PAGE_BYTES) as u32 };
        let sockets = self.socket_returned.wait_while(lock(&self.sockets), |free| free.is_empty());
        let socket = sockets.unwrap_or_else(PoisonError::into_inner).pop().unwrap_or(-1);
        let answered = seam::socket::send(socket, request.encode().as_flattened(), true)
            .and_then(|()| seam::socket::receive(socket, into));
        if answered.is_err() {
            fatal("the daemon did not answer a page request");
        }
        lock(&self.sockets).push(socket);
        self.socket_returned.notify_one();
        !page::is_blank(into)
    }

    /// Counts a page that is in its file. The page is locked.
    fn note(&self, space: &Arc<Space>, number: u32, is_private: bool) {
        let Resident { pages, queue } = &mut *lock(&self.resident);
        let was_private = pages.entry((space.serial, number)).or_insert_with(|| {
            queue.push_back((Arc::clone(space), number));
            false
        });
        if is_private && !std::mem::replace(was_private, true) {
            self.board.private_pages.fetch_add(1, Relaxed);
        }
        self.board.resident_pages.store(pages.len() as u64, Relaxed);
    }

    /// Evicts the oldest pages while there are too many. No page is locked.
    fn evict(&self) {
        loop {
            let mut resident = lock(&self.resident);
            let is_over = resident.pages.len() > self.pages_max;
            let Some((space, number)) = is_over.then(|| resident.queue.pop_front()).flatten()
            else {
                return;
            };
            drop(resident);
            let _guard = self.lock_page(&space, number);
            let mut resident = lock(&self.resident);
            if resident.pages.get(&(space.serial, number)) != Some(&false) {
                continue;
            }
            resident.pages.remove(&(space.serial, number));
            self.board.resident_pages.store(resident.pages.len() as u64, Relaxed);
            drop(resident);
            self.board.evicted_pages.fetch_add(1, Relaxed);
            // Without a free descriptor the page stays, and is counted again when it is next read.
            if let Some(path) = &*lock(&space.path)
                && let Ok(fd) = seam::sys::open(path, libc::O_WRONLY | libc::O_CLOEXEC, 0)
            {
                punch(fd, number);
                seam::sys::close(fd);
            }
        }
    }
}

fn punch(fd: c_int, number: u32) {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    if let Err(errno) = raw::fallocate(fd, mode, u64::from(number) * PAGE, PAGE) {
        fatal(&format!("cannot punch a hole into a tablespace file (errno {errno})"));
    }
}
