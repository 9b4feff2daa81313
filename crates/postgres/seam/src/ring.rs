//! The ring: pages that were read ahead of scans and are not worth a place in a full cache (rule H20).
//!
//! Their blocks stay absent. An entry has up to a chunk of one file, and each block's word from before its page was
//! requested. A page counts only while a fill with it would be allowed (H5), so nobody has to tell the ring of a write.
//!
//! Only the daemon writes entries, and it waits for no reader. A reader checks the entry's version around its copy.

use std::cell::UnsafeCell;
use std::mem::offset_of;
use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicU64, fence};

use crate::{Map, Page, State, sys};

/// Blocks of a chunk. Chunks are aligned within their file.
pub const CHUNK_BLOCKS: u32 = 64;
/// Entries of the ring: 32 MiB.
pub const ENTRIES: usize = 64;
/// How long an entry lasts. That is far too short for a block's count of evictions to come round.
const KEPT_MILLISECONDS: u64 = 10_000;

#[repr(C, align(64))]
struct Entry {
    /// Odd while the entry is written.
    version: AtomicU64,
    /// The map's [`Map::id`].
    file: AtomicU64,
    chunk: AtomicU32,
    /// In [`sys::uptime`].
    expires: AtomicU64,
    /// A bit for each block that has a page here, and for each that a process has read.
    filled: AtomicU64,
    taken: AtomicU64,
    states: [AtomicU32; CHUNK_BLOCKS as usize],
}

#[repr(C, align(4096))]
struct Pages([UnsafeCell<Page>; CHUNK_BLOCKS as usize]);

/// See the module's description.
#[repr(C)]
pub struct Ring {
    /// Of each entry's file and chunk, so that a search reads few cache lines.
    tags: [AtomicU32; ENTRIES],
    entries: [Entry; ENTRIES],
    pages: [Pages; ENTRIES],
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Ring")
    }
}

fn tag_of(file: u64, chunk: u32) -> u32 {
    file as u32 ^ chunk
}

impl Entry {
    /// Whether it has this block's page, given the block's present word.
    fn has(&self, (file, block): (u64, u32), now: State) -> bool {
        let at = block % CHUNK_BLOCKS;
        let seen = self.states.get(at as usize).map(|seen| State::from_bits(seen.load(Relaxed)));
        self.file.load(Relaxed) == file
            && self.chunk.load(Relaxed) == block / CHUNK_BLOCKS
            && self.filled.load(Relaxed) & 1 << at != 0
            && seen
                .is_some_and(|seen| now.is_absent() && !now.is_claimed() && seen.same_absence(now))
            && sys::uptime() < self.expires.load(Relaxed)
    }
}

impl Ring {
    pub(crate) const HEADER: Range<usize> = 0..offset_of!(Ring, pages);

    pub(crate) fn bytes_of(number: usize) -> Range<usize> {
        let start = Ring::HEADER.end + number * size_of::<Pages>();
        start..start + size_of::<Pages>()
    }

    /// The entries that may have this block.
    fn candidates(&self, file: u64, block: u32) -> impl Iterator<Item = (&Entry, &Pages)> {
        let tag = tag_of(file, block / CHUNK_BLOCKS);
        let all = self.tags.iter().zip(self.entries.iter().zip(&self.pages));
        // A map without an ID has never been in the ring.
        let all = all.take(if file == 0 { 0 } else { ENTRIES });
        all.filter_map(move |(its, entry)| (its.load(Relaxed) == tag).then_some(entry))
    }

    /// Whether [`Ring::read`] is likely to succeed.
    #[must_use]
    pub fn has(&self, map: &Map, block: u32) -> bool {
        let file = map.id();
        self.candidates(file, block).any(|(entry, _)| entry.has((file, block), map.state(block)))
    }

    /// Copies the page of an absent block. After false, `page` may have been changed all the same.
    #[must_use]
    pub fn read(&self, map: &Map, block: u32, page: &mut Page) -> bool {
        let (file, at) = (map.id(), block % CHUNK_BLOCKS);
        self.candidates(file, block).any(|(entry, pages)| {
            let version = entry.version.load(SeqCst);
            let Some(from) = pages.0.get(at as usize) else { return false };
            if version % 2 == 1 || !entry.has((file, block), map.state(block)) {
                return false;
            }
            // SAFETY: both are whole pages. If the daemon writes meanwhile, the version shows it and the copy is not used.
            unsafe { std::ptr::copy_nonoverlapping(from.get(), page, 1) };
            fence(SeqCst);
            let is_intact = entry.version.load(SeqCst) == version;
            if is_intact {
                entry.taken.fetch_or(1 << at, Relaxed);
            }
            is_intact
        })
    }

    /// Whether an entry is of no more use: all its pages have been read, or it has expired.
    #[must_use]
    pub fn is_spent(&self, number: usize) -> bool {
        self.entries.get(number).is_some_and(|entry| {
            entry.filled.load(Relaxed) & !entry.taken.load(Relaxed) == 0
                || sys::uptime() >= entry.expires.load(Relaxed)
        })
    }

    /// Replaces an entry with pages of one chunk. Each comes with its block, and that block's word from before the page was
    /// requested. One thread at a time may write an entry, and its memory must have been allocated.
    pub fn write<'a>(
        &self,
        number: usize,
        (file, chunk): (u64, u32),
        blocks: impl Iterator<Item = (u32, State, &'a Page)>,
    ) {
        let place = self.entries.get(number).zip(self.pages.get(number));
        let Some(((entry, pages), tag)) = place.zip(self.tags.get(number)) else { return };
        entry.version.fetch_add(1, SeqCst);
        fence(SeqCst);
        let mut filled = 0;
        for (block, seen, page) in blocks.filter(|(block, ..)| block / CHUNK_BLOCKS == chunk) {
            let at = (block % CHUNK_BLOCKS) as usize;
            let Some((state, to)) = entry.states.get(at).zip(pages.0.get(at)) else { continue };
            state.store(seen.bits(), Relaxed);
            // SAFETY: both are whole pages, and readers discard what they copy while the version is odd.
            unsafe { std::ptr::copy_nonoverlapping(page, to.get(), 1) };
            filled |= 1 << at;
        }
        entry.file.store(file, Relaxed);
        entry.chunk.store(chunk, Relaxed);
        entry.expires.store(sys::uptime() + KEPT_MILLISECONDS, Relaxed);
        entry.filled.store(filled, Relaxed);
        entry.taken.store(0, Relaxed);
        tag.store(tag_of(file, chunk), Relaxed);
        entry.version.fetch_add(1, SeqCst);
    }
}
