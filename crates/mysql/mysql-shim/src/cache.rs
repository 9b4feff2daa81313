//! Tablespace files as a bounded cache. A hole is a page that is not cached (rule M3).
//!
//! The server writes a page only after its redo is durable, so a writer may evict any page at any time. A replica's
//! writes exist nowhere else and stay. A page's lock is held across each read, fetch, write and eviction.

use std::collections::HashMap;
use std::ffi::c_int;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use eviction::Clock;
use innodb::page::{self, PAGE_BYTES};
use interpose::raw;
use mysql_seam::{PageRequest, Setup, SharedBoard};

use crate::space::{Pages, Space, Swept, Used};
use crate::support::{Outcome, fatal, is_full, lock, outcome, read_at, write_at};

const PAGE: u64 = PAGE_BYTES as u64;
const LOCKS: usize = 1024;
/// Eviction goes up to so many pages below the cache's size, so that it runs in batches.
const SLACK_PAGES_MAX: u64 = 64;
/// Pages evicted when a write finds the disk full (16 MB), and how often one write tries that.
const GIVEN_BACK_PAGES: u64 = 1024;
const ATTEMPTS: usize = 3;
/// 256 MB.
const OVERFLOW_PAGES_MAX: u64 = 16_384;
/// The smallest block of a file system.
const SECTOR: usize = 512;

pub struct Cache {
    /// By path relative to the data directory.
    pub spaces: Mutex<HashMap<Vec<u8>, Arc<Space>>>,
    board: &'static SharedBoard,
    is_replica: bool,
    compares_writes: bool,
    pages_max: u64,
    locks: Vec<Mutex<()>>,
    used: Used,
    clock: Mutex<Clock<u32>>,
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
            pages_max: if setup.compares_writes { 0 } else { setup.cache_pages },
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
            used: Used::default(),
            clock: Mutex::default(),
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
        let length = read_at(fd, into, at)?;
        if length < PAGE.cast_signed() {
            return Ok(length);
        }
        if !page::is_blank(into) {
            self.note(space, number, false);
        } else if !self.read_overflow(space, number, into)
            && self.fetch(space, number, into)
            && self.pages_max > 0
        {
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
            length += read_at(fd, page, u64::from(number) * PAGE)? as usize;
            self.read_overflow(space, number, page);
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
                self.write_private(fd, space, number, bytes)?;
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

    /// Writes a page that exists nowhere else. If the disk is full, it stays in memory. The page is locked.
    fn write_private(
        &self,
        fd: c_int,
        space: &Arc<Space>,
        number: u32,
        bytes: &[u8],
    ) -> Outcome<()> {
        let in_memory = &self.board.overflow_pages;
        match write_at(fd, bytes, u64::from(number) * PAGE) {
            Ok(written) if written == bytes.len() as i64 => {
                if in_memory.load(Relaxed) > 0 {
                    let removed = lock(&space.pages).overflow.remove(&number);
                    in_memory.fetch_sub(removed.is_some().into(), Relaxed);
                }
            }
            Err(errno) if !is_full(errno) => return Err(errno),
            _ => {
                self.board.was_disk_full.store(true, Relaxed);
                if in_memory.load(Relaxed) >= OVERFLOW_PAGES_MAX {
                    fatal("the disk is full, and too many changed pages are in memory");
                }
                punch(fd, number);
                let mut pages = lock(&space.pages);
                if !pages.is_deleted && pages.overflow.insert(number, bytes.into()).is_none() {
                    in_memory.fetch_add(1, Relaxed);
                }
            }
        }
        self.note(space, number, true);
        Ok(())
    }

    /// Fills `into` if the page is in memory. The page is locked.
    fn read_overflow(&self, space: &Space, number: u32, into: &mut [u8]) -> bool {
        if self.board.overflow_pages.load(Relaxed) == 0 {
            return false;
        }
        let pages = lock(&space.pages);
        pages.overflow.get(&number).map(|page| into[..page.len()].copy_from_slice(page)).is_some()
    }

    /// Runs a call on another file, and again with space from the cache if the disk was full (rule M15). No lock of
    /// this library is held.
    pub fn with_room(&self, mut call: impl FnMut() -> Outcome) -> Outcome {
        let mut result = call();
        for _ in 0..ATTEMPTS {
            if !result.is_err_and(is_full) {
                break;
            }
            self.board.was_disk_full.store(true, Relaxed);
            let before = self.board.evicted_pages.load(Relaxed);
            self.shrink_by(GIVEN_BACK_PAGES);
            if self.board.evicted_pages.load(Relaxed) == before {
                break;
            }
            result = call();
        }
        result
    }

    /// Caches a page that storage has. If the disk is full or the page is compressed, it leaves a hole instead.
    fn keep(&self, fd: c_int, space: &Arc<Space>, number: u32, bytes: &[u8]) {
        let is_whole = bytes.len() == PAGE_BYTES;
        if is_whole && write_at(fd, bytes, u64::from(number) * PAGE) == Ok(PAGE.cast_signed()) {
            self.note(space, number, false);
        } else {
            self.board.was_disk_full.fetch_or(is_whole, Relaxed);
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
        // SAFETY: no memory is involved.
        let thread = unsafe { libc::gettid() }.unsigned_abs();
        let mark = self.board.fetch_mark(thread).inspect(|mark| mark.store(thread, Relaxed));
        self.ask(request, |socket| ipc::socket::receive(socket, into));
        mark.inspect(|mark| mark.store(0, Relaxed));
        !page::is_blank(into)
    }

    fn ask(&self, request: PageRequest, receive: impl FnOnce(c_int) -> Outcome<()>) {
        let sockets = self.socket_returned.wait_while(lock(&self.sockets), |free| free.is_empty());
        let socket = sockets.unwrap_or_else(PoisonError::into_inner).pop().unwrap_or(-1);
        let sent = ipc::socket::send(socket, request.encode().as_flattened(), true);
        if sent.and_then(|()| receive(socket)).is_err() {
            fatal("the daemon did not answer a page request");
        }
        lock(&self.sockets).push(socket);
        self.socket_returned.notify_one();
    }

    /// Caches the pages that the server before this one had, as of this one's pin (rule M21).
    pub fn take_over(&self) {
        let by_id = |space: &Arc<Space>| Some((space.id?, Arc::clone(space)));
        let spaces: HashMap<_, _> = lock(&self.spaces).values().filter_map(by_id).collect();
        let (mut name, mut bytes) = ([[0; 4]; 3], vec![0; PAGE_BYTES]);
        self.ask(PageRequest::CARRY, |socket| {
            loop {
                ipc::socket::receive(socket, name.as_flattened_mut())?;
                let PageRequest { space, first, count: 1 } = PageRequest::decode(name) else {
                    return Ok(());
                };
                ipc::socket::receive(socket, &mut bytes)?;
                if let Some(space) = spaces.get(&space) {
                    self.adopt(space, first, &bytes);
                }
            }
        });
        self.board.is_warm.store(true, Relaxed);
    }

    /// Caches a page of storage's, unless the server has read or written it meanwhile, or the cache is full.
    fn adopt(&self, space: &Arc<Space>, number: u32, bytes: &[u8]) {
        let is_short = self.board.surplus_pages.load(Relaxed) > 0;
        if is_short || self.board.resident_pages.load(Relaxed) >= self.pages_max {
            return;
        }
        let Some(fd) = open(space) else { return };
        let guard = self.lock_page(space, number);
        let pages = lock(&space.pages);
        let is_known = pages.private.contains(&number) || pages.evictable.contains_key(&number);
        drop(pages);
        if !is_known && ipc::sys::file_bytes(fd).is_ok_and(|end| u64::from(number) * PAGE < end) {
            self.keep(fd, space, number, bytes);
        }
        drop(guard);
        ipc::sys::close(fd);
    }

    /// Counts a page that is in its file, and marks it as used. The page is locked.
    fn note(&self, space: &Arc<Space>, number: u32, is_private: bool) {
        let mut pages = lock(&space.pages);
        if pages.is_deleted || pages.private.contains(&number) {
            return;
        }
        if pages.evictable.is_empty() {
            lock(&self.used.0).insert(space.serial, Arc::clone(space));
        }
        let before = if is_private {
            pages.private.insert(number);
            self.board.private_pages.fetch_add(1, Relaxed);
            pages.evictable.remove(&number)
        } else {
            pages.evictable.insert(number, true)
        };
        self.board.resident_pages.fetch_add(before.is_none().into(), Relaxed);
    }

    /// Drops the pages in memory that a file of this length does not have.
    pub fn forget_overflow_beyond(&self, space: &Space, length: u64) {
        let first = u32::try_from(length.div_ceil(PAGE)).unwrap_or(u32::MAX);
        let dropped = lock(&space.pages).overflow.split_off(&first);
        self.board.overflow_pages.fetch_sub(dropped.len() as u64, Relaxed);
    }

    /// Stops counting the pages of a file that was deleted.
    pub fn forget(&self, space: &Space) {
        let deleted = Pages { is_deleted: true, ..Pages::default() };
        let Pages { evictable, private, overflow, .. } =
            std::mem::replace(&mut *lock(&space.pages), deleted);
        lock(&self.used.0).remove(&space.serial);
        self.board.resident_pages.fetch_sub((evictable.len() + private.len()) as u64, Relaxed);
        self.board.private_pages.fetch_sub(private.len() as u64, Relaxed);
        self.board.overflow_pages.fetch_sub(overflow.len() as u64, Relaxed);
    }

    /// Evicts pages if there are too many. No page is locked.
    fn evict(&self) {
        if self.board.surplus_pages.load(Relaxed) > 0 {
            self.shrink_by(self.board.surplus_pages.swap(0, Relaxed));
        }
        self.shrink_to(self.pages_max);
    }

    fn shrink_by(&self, pages: u64) {
        self.shrink_to(self.board.resident_pages.load(Relaxed).saturating_sub(pages));
    }

    fn shrink_to(&self, pages_max: u64) {
        let excess = || {
            let private = self.board.private_pages.load(Relaxed);
            self.board.resident_pages.load(Relaxed).saturating_sub(pages_max.max(private))
        };
        if excess() == 0 {
            return;
        }
        let mut clock = lock(&self.clock);
        // The first round may only clear marks.
        for _ in (0..2).take_while(|_| excess() > 0) {
            let want = excess() + SLACK_PAGES_MAX.min(pages_max / 16);
            for (Swept(space), pages) in clock.pick(&self.used, want as usize).unwrap_or_default() {
                self.discard(&space, &pages);
            }
        }
    }

    /// Evicts those of the pages that were not used or written since they were picked.
    fn discard(&self, space: &Space, numbers: &[u32]) {
        // Without a free descriptor the pages stay for now.
        let Some(fd) = open(space) else { return };
        for number in numbers {
            let _guard = self.lock_page(space, *number);
            let mut pages = lock(&space.pages);
            if pages.evictable.get(number) == Some(&false) {
                pages.evictable.remove(number);
                drop(pages);
                punch(fd, *number);
                self.board.resident_pages.fetch_sub(1, Relaxed);
                self.board.evicted_pages.fetch_add(1, Relaxed);
            }
        }
        ipc::sys::close(fd);
    }
}

/// The file cannot be renamed meanwhile.
fn open(space: &Space) -> Option<c_int> {
    lock(&space.path).as_deref().and_then(|path| ipc::sys::open(path, libc::O_RDWR, 0).ok())
}

fn punch(fd: c_int, number: u32) {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    let page = PAGE.cast_signed();
    let punched = match outcome(raw::fallocate(fd, mode, i64::from(number) * page, page)) {
        Err(errno) if is_full(errno) => blank(fd, number),
        punched => punched.map(drop),
    };
    if let Err(errno) = punched {
        fatal(&format!("cannot punch a hole into a tablespace file (errno {errno})"));
    }
}

/// Overwrites what a page has with zeros, which takes no new space. A full XFS may refuse to punch.
fn blank(fd: c_int, number: u32) -> Outcome<()> {
    let (mut content, start) = (vec![0; PAGE_BYTES], u64::from(number) * PAGE);
    read_at(fd, &mut content, start)?;
    for (sector, at) in content.chunks(SECTOR).zip((start..).step_by(SECTOR)) {
        if !page::is_blank(sector) && write_at(fd, &[0; SECTOR], at)? < SECTOR as i64 {
            return Err(libc::ENOSPC);
        }
    }
    Ok(())
}
