//! Tablespace files as a bounded cache. Only memory says which pages are cached, and what they hold (rules M3 and
//! `pages-are-checked`).
//!
//! The server writes a page only after its redo is durable, so a writer may evict any page at any time. A replica's
//! writes exist nowhere else and stay. A page's lock is held across each read, fetch, write and eviction.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ffi::c_int;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};

use eviction::Clock;
use innodb::page::{self, PAGE_BYTES};
use interpose::raw;
use mysql_seam::checksums::PageChecksum;
use mysql_seam::inventory::CachedSpace;
use mysql_seam::{Damage, PageRequest, Setup, SharedBoard};

use crate::requests::{Requests, stop_for};
use crate::space::{Evictable, Pages, Space, Swept, Used};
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
    requests: &'static Requests,
}

impl Cache {
    pub fn new(
        setup: &Setup,
        laid_out: Vec<CachedSpace>,
        board: &'static SharedBoard,
        requests: &'static Requests,
    ) -> Cache {
        let mut laid_out: HashMap<_, _> =
            laid_out.into_iter().map(|cached| (cached.id, cached)).collect();
        let space = |(id, path): &(u32, Vec<u8>)| {
            let space = Space::new(Some(*id), crate::paths::absolute(setup, path));
            let cached = laid_out.remove(id).unwrap_or_default();
            space.length.store(cached.length, Relaxed);
            lock(&space.pages).laid_out = cached.pages.into_iter().collect();
            (path.clone(), space)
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
            requests,
        }
    }

    fn lock_page(&self, space: &Space, number: u32) -> MutexGuard<'_, ()> {
        lock(&self.locks[(space.serial as usize * 61 + number as usize) % LOCKS])
    }

    /// Returns the number of bytes, which is lower only at the end of the file.
    pub fn read(&self, fd: c_int, space: &Arc<Space>, into: &mut [u8], at: u64) -> usize {
        let length = space.length().saturating_sub(at).min(into.len() as u64) as usize;
        if length != PAGE_BYTES || !at.is_multiple_of(PAGE) {
            self.read_range(fd, space, &mut into[..length], at);
            return length;
        }
        let (number, into) = ((at / PAGE) as u32, &mut into[..length]);
        let guard = self.lock_page(space, number);
        if let Some(checksum) = self.read_cached(fd, space, number, into) {
            self.note(space, number, checksum, false);
        } else if self.fetch(space, number, into) && self.pages_max > 0 {
            self.keep(fd, space, number, into);
        }
        drop(guard);
        self.evict();
        length
    }

    /// The server reads other sizes only when it opens a file. What is fetched for that is not kept.
    fn read_range(&self, fd: c_int, space: &Space, into: &mut [u8], at: u64) {
        if into.is_empty() {
            return;
        }
        let (first, skip) = ((at / PAGE) as u32, (at % PAGE) as usize);
        let mut pages = vec![0; (skip + into.len()).next_multiple_of(PAGE_BYTES)];
        let mut missing = Vec::new();
        for (page, number) in pages.chunks_mut(PAGE_BYTES).zip(first..) {
            let _guard = self.lock_page(space, number);
            if self.read_cached(fd, space, number, page).is_none() {
                missing.push((number - first) as usize * PAGE_BYTES);
            }
        }
        if !missing.is_empty() {
            let mut stored = vec![0; pages.len()];
            self.fetch(space, first, &mut stored);
            for start in missing {
                pages[start..][..PAGE_BYTES].copy_from_slice(&stored[start..][..PAGE_BYTES]);
            }
        }
        into.copy_from_slice(&pages[skip..][..into.len()]);
    }

    /// Fills `into` and returns its checksum if the page is cached and intact. A damaged one is cached no more. The page
    /// is locked.
    fn read_cached(
        &self,
        fd: c_int,
        space: &Space,
        number: u32,
        into: &mut [u8],
    ) -> Option<PageChecksum> {
        let pages = lock(&space.pages);
        let (checksum, is_private) = (pages.checksum(number)?, pages.private.contains_key(&number));
        if let Some(page) = pages.overflow.get(&number) {
            into.copy_from_slice(page);
            return Some(checksum);
        }
        drop(pages);
        if read_at(fd, into, u64::from(number) * PAGE) == Ok(PAGE.cast_signed())
            && PageChecksum::of(into) == checksum
        {
            return Some(checksum);
        }
        if is_private {
            stop_for(self.board, Damage::Lost, &space.describe(number));
        }
        self.uncache(fd, space, number);
        self.requests.report_repair(&space.describe(number));
        None
    }

    /// On a writer, storage has the pages or is getting them.
    pub fn write(&self, fd: c_int, space: &Arc<Space>, from: &[u8], at: u64) {
        for (bytes, number) in from.chunks(PAGE_BYTES).zip((at / PAGE) as u32..) {
            let _guard = self.lock_page(space, number);
            if self.is_replica {
                self.write_private(fd, space, number, bytes);
            } else if self.compares_writes {
                self.uncache(fd, space, number);
            } else {
                self.keep(fd, space, number, bytes);
            }
        }
        space.length.fetch_max(at + from.len() as u64, Relaxed);
        self.evict();
    }

    /// Writes a page that exists nowhere else. If the disk does not take it, it stays in memory. The page is locked.
    fn write_private(&self, fd: c_int, space: &Arc<Space>, number: u32, bytes: &[u8]) {
        let mut bytes = Cow::from(bytes);
        // A compressed page is short, and is read whole.
        if bytes.len() < PAGE_BYTES {
            bytes.to_mut().resize(PAGE_BYTES, 0);
        }
        let in_memory = &self.board.overflow_pages;
        if self.store(fd, number, &bytes) {
            if in_memory.load(Relaxed) > 0 {
                let removed = lock(&space.pages).overflow.remove(&number);
                in_memory.fetch_sub(removed.is_some().into(), Relaxed);
            }
        } else {
            if in_memory.load(Relaxed) >= OVERFLOW_PAGES_MAX {
                fatal("the disk is full or failing, and too many changed pages are in memory");
            }
            punch(fd, number);
            let mut pages = lock(&space.pages);
            if !pages.is_deleted && pages.overflow.insert(number, bytes[..].into()).is_none() {
                in_memory.fetch_add(1, Relaxed);
            }
        }
        self.note(space, number, PageChecksum::of(&bytes), true);
    }

    /// Returns whether the file has taken the whole page.
    fn store(&self, fd: c_int, number: u32, page: &[u8]) -> bool {
        let written = write_at(fd, page, u64::from(number) * PAGE);
        if written.map_or_else(is_full, |length| length < PAGE.cast_signed()) {
            self.board.was_disk_full.store(true, Relaxed);
        }
        written == Ok(PAGE.cast_signed())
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

    /// Caches a page that storage has, unless it is compressed or blank, or the disk does not take it. The page is locked.
    fn keep(&self, fd: c_int, space: &Arc<Space>, number: u32, bytes: &[u8]) {
        if bytes.len() == PAGE_BYTES && !page::is_blank(bytes) && self.store(fd, number, bytes) {
            self.note(space, number, PageChecksum::of(bytes), false);
        } else {
            self.uncache(fd, space, number);
        }
    }

    /// Forgets the local copy of a page that storage has. The page is locked.
    fn uncache(&self, fd: c_int, space: &Space, number: u32) {
        let mut pages = lock(&space.pages);
        pages.laid_out.remove(&number);
        let was_counted = pages.evictable.remove(&number).is_some();
        drop(pages);
        self.board.resident_pages.fetch_sub(was_counted.into(), Relaxed);
        punch(fd, number);
    }

    /// Fills `into` with pages from storage; returns whether any exists. Waits for as long as storage is away.
    pub fn fetch(&self, space: &Space, first: u32, into: &mut [u8]) -> bool {
        self.board.wait_durable(space.last_image.load(SeqCst));
        let Some(space) = space.id() else {
            into.fill(0);
            return false;
        };
        let request = PageRequest { space, first, count: (into.len() / PAGE_BYTES) as u32 };
        // SAFETY: no memory is involved.
        let thread = unsafe { libc::gettid() }.unsigned_abs();
        let mark = self.board.fetch_mark(thread).inspect(|mark| mark.store(thread, Relaxed));
        self.requests.ask(request, |socket| ipc::socket::receive(socket, into));
        mark.inspect(|mark| mark.store(0, Relaxed));
        !page::is_blank(into)
    }

    /// The cached pages of the tablespaces that storage knows.
    pub fn list(&self) -> Vec<CachedSpace> {
        let spaces: Vec<_> = lock(&self.spaces).values().cloned().collect();
        let list = |space: Arc<Space>| {
            let (id, cached) = (space.id()?, lock(&space.pages));
            let evictable = cached.evictable.iter().map(|(number, page)| (number, &page.checksum));
            let all = evictable.chain(&cached.private).chain(&cached.laid_out);
            let mut pages: Vec<_> = all.map(|(number, checksum)| (*number, *checksum)).collect();
            drop(cached);
            pages.sort_by_key(|(number, _)| *number);
            Some(CachedSpace { id, length: space.length(), pages })
        };
        spaces.into_iter().filter_map(list).collect()
    }

    /// Caches the pages that the server before this one had, as of this one's pin (rule M21).
    pub fn take_over(&self) {
        let by_id = |space: &Arc<Space>| Some((space.id()?, Arc::clone(space)));
        let spaces: HashMap<_, _> = lock(&self.spaces).values().filter_map(by_id).collect();
        let (mut name, mut bytes) = ([[0; 4]; 3], vec![0; PAGE_BYTES]);
        self.requests.ask(PageRequest::CARRY, |socket| {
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
        let is_known = pages.private.contains_key(&number) || pages.evictable.contains_key(&number);
        drop(pages);
        if !is_known && u64::from(number) * PAGE < space.length() {
            self.keep(fd, space, number, bytes);
        }
        drop(guard);
        ipc::sys::close(fd);
    }

    /// Counts a page that is in its file, and marks it as used. The page is locked.
    fn note(&self, space: &Arc<Space>, number: u32, checksum: PageChecksum, is_private: bool) {
        let mut pages = lock(&space.pages);
        if pages.is_deleted {
            return;
        }
        if let Some(known) = pages.private.get_mut(&number) {
            *known = checksum;
            return;
        }
        if pages.evictable.is_empty() {
            lock(&self.used.0).insert(space.serial, Arc::clone(space));
        }
        pages.laid_out.remove(&number);
        let before = if is_private {
            pages.private.insert(number, checksum);
            self.board.private_pages.fetch_add(1, Relaxed);
            pages.evictable.remove(&number)
        } else {
            pages.evictable.insert(number, Evictable { checksum, is_used: true })
        };
        self.board.resident_pages.fetch_add(before.is_none().into(), Relaxed);
    }

    /// Takes a file's new length, and forgets the pages beyond it.
    pub fn resize(&self, space: &Space, length: u64) {
        let first = u32::try_from(length / PAGE).unwrap_or(u32::MAX);
        let mut pages = lock(&space.pages);
        space.length.store(length, Relaxed);
        self.stop_counting(&Pages {
            laid_out: pages.laid_out.split_off(&first),
            evictable: pages.evictable.split_off(&first),
            private: pages.private.split_off(&first),
            overflow: pages.overflow.split_off(&first),
            is_deleted: false,
        });
    }

    /// Stops counting the pages of a file that was deleted.
    pub fn forget(&self, space: &Space) {
        let deleted = Pages { is_deleted: true, ..Pages::default() };
        let pages = std::mem::replace(&mut *lock(&space.pages), deleted);
        lock(&self.used.0).remove(&space.serial);
        self.stop_counting(&pages);
    }

    fn stop_counting(&self, Pages { evictable, private, overflow, .. }: &Pages) {
        self.board.resident_pages.fetch_sub((evictable.len() + private.len()) as u64, Relaxed);
        self.board.private_pages.fetch_sub(private.len() as u64, Relaxed);
        self.board.overflow_pages.fetch_sub(overflow.len() as u64, Relaxed);
    }

    /// Evicts pages if there are too many. No page is locked.
    fn evict(&self) {
        if self.board.surplus_pages.load(Relaxed) > 0 {
            self.shrink_by(self.board.surplus_pages.swap(0, Relaxed));
        }
        // A replica whose changed pages alone exceed the cache would otherwise fetch every other page at each use.
        let private = self.board.private_pages.load(Relaxed);
        let is_outgrown = private > self.pages_max;
        self.shrink_to(if is_outgrown { private + self.pages_max / 2 } else { self.pages_max });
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
            if pages.evictable.get(number).is_some_and(|page| !page.is_used) {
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

/// Frees the space of a page that is not cached. Nothing reads it again, so a full or failing disk may refuse.
fn punch(fd: c_int, number: u32) {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    let page = PAGE.cast_signed();
    if outcome(raw::fallocate(fd, mode, i64::from(number) * page, page)) == Err(libc::EOPNOTSUPP) {
        fatal("the data directory's file system cannot punch holes into files");
    }
}
