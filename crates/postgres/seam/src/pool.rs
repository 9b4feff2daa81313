//! The pool: a fixed number of slots in shared memory that take written pages instead of their files (rule
//! `pages-are-pooled`).
//!
//! A pooled block is absent in its map, and the word that would hold its checksum has the slot's number. The slot counts
//! only while the block stays absent and has not been made absent again. So another write, a fill, a truncation or a removal
//! ends it without looking at the pool. The daemon frees the slots: those that no longer count, and those whose page it
//! has evicted or moved to its file.
//!
//! ```text
//!  free ──► taken by a writer ──► full ──► free, with the next generation
//! ```

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst, fence};

use crate::checksum::Checksum;
use crate::sys::{self, Mapping};
use crate::{Claimant, Instance, Map, Page, SegmentName, State};

const PAGE: usize = size_of::<Page>();
/// A writer that finds so many of the oldest slots in use takes the pool for full.
const SEARCH_SLOTS: u32 = 64;
/// How long a writer waits for a slot. It may hold a lock that the daemon's work depends on.
const PATIENCE_MILLISECONDS: u64 = 250;
/// How long a process that holds no buffer waits for half of the slots.
const ROOM_PATIENCE_MILLISECONDS: u64 = 2000;
/// The daemon is woken each time that this share of the slots has been taken.
const WAKE_ONE_IN: u32 = 8;

/// A slot's word has its generation above these, or a writer's pid while it is taken.
const TAKEN: u64 = 1;
const FULL: u64 = 2;
const PHASE: u64 = TAKEN | FULL;
const PID_SHIFT: u32 = 2;
const GENERATION_ONE: u64 = 1 << 32;

#[repr(C, align(64))]
struct Header {
    /// Counts the slots that writers have looked at. The next one to look at is the oldest.
    cursor: AtomicU32,
    /// Futexes: the daemon sleeps on the first, and writers on the second.
    bell: AtomicU32,
    freed: AtomicU32,
    /// Not zero from a wait in vain until the daemon next frees a slot. Nobody waits meanwhile.
    is_stalled: AtomicU32,
    /// Not zero from a wait in vain for half of the slots until those are free. Nobody waits for them meanwhile.
    is_behind: AtomicU32,
}

#[repr(C, align(64))]
struct Slot {
    word: AtomicU64,
    map_id: AtomicU64,
    name: [AtomicU32; 5],
    block: AtomicU32,
    state: AtomicU32,
}

/// A full slot, as it was at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Pooled {
    /// The segment file.
    pub name: SegmentName,
    /// The block within it.
    pub block: u32,
    /// The block's word when it was written.
    pub state: State,
    map_id: u64,
    slot: u32,
    word: u64,
}

impl Pooled {
    /// Whether this is the page of its block, if that has this map and this state.
    #[must_use]
    pub fn counts(&self, map: &Map, state: State) -> bool {
        self.map_id == map.id() && state.is_absent() && self.state.same_absence(state)
    }
}

/// One process's mapping of the pool.
#[derive(Debug)]
pub struct Pool {
    mapping: Mapping,
    slots: u32,
}

/// The header and the slots come first, and then the pages.
fn pages_at(slots: u32) -> usize {
    (size_of::<Header>() + slots as usize * size_of::<Slot>()).next_multiple_of(PAGE)
}

fn file_bytes(slots: u32) -> usize {
    pages_at(slots) + slots as usize * PAGE
}

impl Pool {
    /// Makes the instance's pool with at most so many slots, and takes all its memory at once.
    ///
    /// # Errors
    /// The errno.
    pub fn create(instance: &Instance, slots: u32) -> Result<Pool, i32> {
        let (path, fresh) =
            (instance.below(b"/shm/maps/pool"), instance.below(b"/shm/maps/pool.new"));
        let (path, fresh) = path.as_c_str().zip(fresh.as_c_str()).ok_or(libc::ENAMETOOLONG)?;
        let fd = sys::open(fresh, libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC, 0o600)?;
        let made = sys::allocate(fd, file_bytes(1 << slots.max(SEARCH_SLOTS).ilog2()) as u64);
        sys::close(fd);
        let named = made.and_then(|()| instance.adopt(fresh)).and_then(|()| sys::link(fresh, path));
        sys::unlink(fresh)?;
        named.and_then(|()| Pool::open(instance))
    }

    /// Maps the instance's pool.
    ///
    /// # Errors
    /// The errno; ENOENT if it has none.
    pub fn open(instance: &Instance) -> Result<Pool, i32> {
        let path = instance.below(b"/shm/maps/pool");
        let fd = sys::open(path.as_c_str().ok_or(libc::ENAMETOOLONG)?, libc::O_RDWR, 0)?;
        let pool = sys::file_bytes(fd).and_then(|bytes| {
            let mut sizes = (0..u32::BITS).map(|power| 1 << power);
            let slots =
                sizes.find(|slots| file_bytes(*slots) as u64 == bytes).ok_or(libc::EINVAL)?;
            Ok(Pool { mapping: Mapping::shared(fd, file_bytes(slots))?, slots })
        });
        sys::close(fd);
        pool
    }

    /// How many pages it can hold.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.slots
    }

    fn header(&self) -> &Header {
        // SAFETY: the mapping begins with it, and any bytes are valid atomics.
        unsafe { self.mapping.start().cast().as_ref() }
    }

    fn slot(&self, number: u32) -> &Slot {
        let at = size_of::<Header>() + (number % self.slots) as usize * size_of::<Slot>();
        // SAFETY: that is aligned and within the mapping, and any bytes are valid atomics.
        unsafe { self.mapping.start().add(at).cast().as_ref() }
    }

    fn page(&self, number: u32) -> *mut Page {
        let at = pages_at(self.slots) + (number % self.slots) as usize * PAGE;
        // SAFETY: that is within the mapping.
        unsafe { self.mapping.start().add(at).cast().as_ptr() }
    }

    /// Writes a block into the pool. False if it is full, or if `prepare` refuses the block; nothing has changed then.
    ///
    /// `prepare` runs under the block's claim and gets its state. It must see to it that the file includes the block. The
    /// map must have an ID, and room for the block's word.
    pub fn write(
        &self,
        (name, map, block): (&SegmentName, &Map, u32),
        page: &Page,
        claimant: Claimant<'_>,
        prepare: impl FnOnce(State) -> bool,
    ) -> bool {
        let Some((number, free)) = self.take_slot() else { return false };
        let slot = self.slot(number);
        // SAFETY: the slot is taken, so nobody else writes its page. A late reader notices by the slot's word.
        unsafe { self.page(number).copy_from_nonoverlapping(page, 1) };
        let numbers = [name.tablespace, name.database, name.relation, name.fork, name.segment];
        slot.name.iter().zip(numbers).for_each(|(place, number)| place.store(number, SeqCst));
        slot.block.store(block, SeqCst);
        slot.map_id.store(map.id(), SeqCst);

        claimant.publish(name, block, 1);
        map.claim_write(block, claimant);
        let state = map.state(block);
        let is_accepted = prepare(state);
        if is_accepted {
            // In this order: whoever sees the block's new word finds the page, also if this process is killed and that word
            // comes from undoing its claim.
            slot.state.store(state.made_absent().bits(), SeqCst);
            map.set_checksum(block, Checksum::from_bits(number));
            slot.word.store(free | FULL, SeqCst);
            map.make_absent(block);
        } else {
            slot.word.store(free, SeqCst);
        }
        map.release_unchanged(block);
        claimant.retire();
        is_accepted
    }

    /// A slot, and its word while it was free. It waits a little for the daemon to free one.
    fn take_slot(&self) -> Option<(u32, u64)> {
        let header = self.header();
        let taken = u64::from(sys::own_pid()) << PID_SHIFT | TAKEN;
        let try_next = |_| {
            let number = header.cursor.fetch_add(1, SeqCst) % self.slots;
            if number.is_multiple_of(self.slots / WAKE_ONE_IN) {
                self.wake_daemon();
            }
            let take = |word| (word & PHASE == 0).then_some(word | taken);
            Some((number, self.slot(number).word.try_update(SeqCst, SeqCst, take).ok()?))
        };
        let mut deadline = None;
        loop {
            let freed = header.freed.load(SeqCst);
            let found = (0..SEARCH_SLOTS).find_map(try_next);
            if found.is_some() || header.is_stalled.load(SeqCst) != 0 {
                return found;
            }
            let now = sys::uptime();
            let left = deadline.get_or_insert(now + PATIENCE_MILLISECONDS).saturating_sub(now);
            if left == 0 {
                header.is_stalled.store(1, SeqCst);
                return None;
            }
            self.wake_daemon();
            sys::futex_wait(&header.freed, freed, left as u32);
        }
    }

    /// Waits a little until half of the slots are free. A checkpoint then writes no faster than the daemon evicts, and leaves
    /// the other half to the sessions.
    pub fn wait_for_room(&self) {
        let (header, mut deadline) = (self.header(), None);
        loop {
            let freed = header.freed.load(SeqCst);
            if self.is_half_free() {
                return header.is_behind.store(0, SeqCst);
            }
            let now = sys::uptime();
            let left = deadline.get_or_insert(now + ROOM_PATIENCE_MILLISECONDS).saturating_sub(now);
            if left == 0 || header.is_behind.load(SeqCst) != 0 {
                return header.is_behind.store(1, SeqCst);
            }
            self.wake_daemon();
            sys::futex_wait(&header.freed, freed, left as u32);
        }
    }

    /// Judges by a sample of evenly spaced slots.
    fn is_half_free(&self) -> bool {
        let sample = (0..self.slots).step_by((self.slots / SEARCH_SLOTS).max(1) as usize);
        let free = sample.filter(|number| self.slot(*number).word.load(SeqCst) & PHASE == 0);
        free.count() >= SEARCH_SLOTS as usize / 2
    }

    /// Ends the daemon's [`Pool::sleep`].
    pub fn wake_daemon(&self) {
        if self.header().bell.swap(1, SeqCst) == 0 {
            sys::futex_wake_all(&self.header().bell);
        }
    }

    /// Sleeps for so long, unless the daemon has been woken since the last call or is meanwhile. Returns whether it was.
    pub fn sleep(&self, milliseconds: u32) -> bool {
        sys::futex_wait(&self.header().bell, 0, milliseconds);
        self.header().bell.swap(0, SeqCst) != 0
    }

    fn entry(&self, number: u32) -> Option<Pooled> {
        let slot = self.slot(number);
        let word = Some(slot.word.load(SeqCst)).filter(|word| word & PHASE == FULL)?;
        let [tablespace, database, relation, fork, segment] =
            slot.name.each_ref().map(|number| number.load(SeqCst));
        let entry = Pooled {
            name: SegmentName { tablespace, database, relation, fork, segment },
            block: slot.block.load(SeqCst),
            state: State::from_bits(slot.state.load(SeqCst)),
            map_id: slot.map_id.load(SeqCst),
            slot: number,
            word,
        };
        (slot.word.load(SeqCst) == word).then_some(entry)
    }

    /// All full slots, whether they count or not.
    pub fn entries(&self) -> impl Iterator<Item = Pooled> {
        (0..self.slots).filter_map(|number| self.entry(number))
    }

    /// The slot of a block that was seen in this state, if it is pooled.
    #[must_use]
    pub fn find(&self, map: &Map, block: u32, seen: State) -> Option<Pooled> {
        let entry = self.entry(map.checksum(block).bits())?;
        (entry.block == block && entry.counts(map, seen)).then_some(entry)
    }

    /// Makes [`Pool::find`] find this slot again, if it counts. A daemon that was killed while it wrote the page to its file has
    /// left the page's checksum in the place of the slot's number.
    pub fn link_again(&self, entry: &Pooled, map: &Map, claimant: Claimant<'_>) {
        claimant.publish(&entry.name, entry.block, 1);
        while entry.counts(map, map.state(entry.block)) {
            map.wait_unclaimed(entry.block, claimant);
            if map.claim_fill(entry.block, entry.state, claimant) {
                map.set_checksum(entry.block, Checksum::from_bits(entry.slot));
                map.release_unchanged(entry.block);
                break;
            }
        }
        claimant.retire();
    }

    /// Copies a slot's page. False if the slot has been freed, which happens only once it no longer counts.
    #[must_use]
    pub fn read(&self, entry: &Pooled, into: &mut Page) -> bool {
        // SAFETY: the page is within the mapping. If a writer changes it meanwhile, the word tells.
        unsafe { self.page(entry.slot).copy_to_nonoverlapping(into, 1) };
        fence(SeqCst);
        self.slot(entry.slot).word.load(SeqCst) == entry.word
    }

    /// Frees a slot that no longer counts. [`Pool::wake_writers`] must follow.
    pub fn free(&self, entry: &Pooled) {
        self.free_slot(entry.slot, entry.word);
    }

    fn free_slot(&self, number: u32, word: u64) {
        let next = (word & !(GENERATION_ONE - 1)).wrapping_add(GENERATION_ONE);
        self.slot(number).word.compare_exchange(word, next, SeqCst, SeqCst).ok(); // it may be free already
    }

    /// Frees the slots of writers that were killed while they filled them.
    pub fn free_abandoned(&self) {
        for number in 0..self.slots {
            let word = self.slot(number).word.load(SeqCst);
            if word & PHASE == TAKEN && sys::process_started(word as u32 >> PID_SHIFT).is_none() {
                self.free_slot(number, word);
            }
        }
    }

    /// Tells writers that slots have been freed.
    pub fn wake_writers(&self) {
        self.header().is_stalled.store(0, SeqCst);
        self.header().freed.fetch_add(1, SeqCst);
        sys::futex_wake_all(&self.header().freed);
    }
}
