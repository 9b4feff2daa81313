//! Where a map's words are stored, and how they get their space on the disk (rules H14, H21).
//!
//! ```text
//! byte 0      magic, 8 bytes: SIXMAP01 dense, SIXMAP02 sparse. Zeros: sparse, and the header is a hole
//! byte 8      dense: 32 bits, the file has no hole below this offset (0: unknown)
//! byte 16     64 bits: the map's ID (0: none yet)
//! byte 24     32 bits: 1 if the map is checked. It is then sparse, and has the next field and the checksums
//! byte 32     64 bits: the least length of the relation's file
//! byte 64     sparse: a page word for each of the 128 pages that follow
//! byte 4096   the blocks' words, 1,024 to a page
//! after them  the blocks' checksums, 1,024 to a page. Each page gets its space with the page of their words
//! ```
//!
//! Until a page of a sparse map has its words, its page word is the state of all its blocks: absent or present, and
//! claimed or not. Bit 1 says that it has them. If the page was absent then, its words are stored with bit 0 inverted. So
//! is every page word. A hole therefore reads as absent blocks, and nothing is copied when it gets its space.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

use super::{ABSENT, BLOCKS_PER_SEGMENT, Map, State, by_page};
use crate::sys;

pub(super) const DENSE: [u8; 8] = *b"SIXMAP01";
pub(super) const SPARSE: [u8; 8] = *b"SIXMAP02";
pub(super) const UNUSED: [u8; 8] = [0; 8];

pub(super) const HEADER_BYTES: usize = 4096;
pub(super) const ALLOCATED_AT: usize = 8;
const ID_AT: usize = 16;
pub(super) const CHECKED_AT: usize = 24;
pub(super) const LENGTH_AT: usize = 32;
pub(super) const PAGES_AT: usize = 64;
/// The unit in which a mapped file gets its space.
pub(super) const PAGE_BYTES: usize = 4096;
/// Blocks whose words share a page.
pub(super) const PAGE_BLOCKS: u32 = PAGE_BYTES as u32 / 4;
pub(super) const MAP_BYTES: usize = offset_of(BLOCKS_PER_SEGMENT);
/// Every map is mapped with this length. What lies beyond an unchecked one's file is never touched.
pub(super) const CHECKED_MAP_BYTES: usize = checksum_offset_of(BLOCKS_PER_SEGMENT);

/// In a page word. Once it is set, the page word never changes.
const HAS_WORDS: u32 = 1 << 1;

pub(super) const fn offset_of(block: u32) -> usize {
    HEADER_BYTES + block as usize * 4
}

pub(super) const fn checksum_offset_of(block: u32) -> usize {
    MAP_BYTES + block as usize * 4
}

pub(super) fn has_words(page: u32) -> bool {
    page & HAS_WORDS != 0
}

/// The stored page word of a page whose words are not inverted.
pub(super) fn plain_page(has_words: bool) -> u32 {
    ABSENT | if has_words { HAS_WORDS } else { 0 }
}

/// A word that may be stored with bit 0 inverted. Its methods take and give the true value.
#[derive(Clone, Copy)]
pub(super) struct Word<'a> {
    stored: &'a AtomicU32,
    inverted: u32,
}

impl Word<'_> {
    pub(super) fn load(self) -> u32 {
        self.stored.load(SeqCst) ^ self.inverted
    }

    /// Whether it was `seen`, and is `new` now.
    pub(super) fn replace(self, seen: u32, new: u32) -> bool {
        let (seen, new) = (seen ^ self.inverted, new ^ self.inverted);
        self.stored.compare_exchange(seen, new, SeqCst, SeqCst).is_ok()
    }

    /// Applies a change, unless it declines. Returns the value before.
    pub(super) fn update(self, change: impl Fn(u32) -> Option<u32>) -> Option<u32> {
        let stored = |now| change(now ^ self.inverted).map(|new| new ^ self.inverted);
        self.stored.try_update(SeqCst, SeqCst, stored).ok().map(|before| before ^ self.inverted)
    }

    pub(super) fn set(self, mark: u32) {
        self.stored.fetch_or(mark, SeqCst);
    }

    /// Returns the value before.
    pub(super) fn clear(self, mark: u32) -> u32 {
        self.stored.fetch_and(!mark, SeqCst) ^ self.inverted
    }

    pub(super) fn wait(self, seen: u32, milliseconds: u32) {
        sys::futex_wait(self.stored, seen ^ self.inverted, milliseconds);
    }

    pub(super) fn wake_all(self) {
        sys::futex_wake_all(self.stored);
    }
}

/// What holds a block's state.
#[derive(Clone, Copy)]
pub(super) enum Place<'a> {
    Word(Word<'a>),
    /// The page word of a page that had no words a moment ago.
    Page(Word<'a>),
    /// The block is past the segment's end, or in a hole of a dense map that cannot be read. It is present.
    Nowhere,
}

impl Place<'_> {
    pub(super) fn state(self) -> State {
        State(match self {
            Place::Word(word) => word.load(),
            // If the page has got its words since, this is the state that they began with.
            Place::Page(page) => page.load() & !HAS_WORDS,
            Place::Nowhere => 0,
        })
    }
}

impl Map {
    fn at<T>(&self, offset: usize) -> &T {
        debug_assert!(offset.is_multiple_of(size_of::<T>()) && offset < CHECKED_MAP_BYTES);
        // SAFETY: the callers below give aligned offsets inside the mapping, whose size was checked, and atomic integers
        // as `T`. The mapping lives as long as `self`.
        unsafe { self.mapping.start().add(offset).cast::<T>().as_ref() }
    }

    fn magic(&self) -> [u8; 8] {
        self.at::<AtomicU64>(0).load(SeqCst).to_ne_bytes()
    }

    /// Zero in the maps of older versions.
    fn allocated(&self) -> &AtomicU32 {
        self.at(ALLOCATED_AT)
    }

    pub(super) fn id_word(&self) -> &AtomicU64 {
        self.at(ID_AT)
    }

    /// Whether it has checksums.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn is_checked(&self) -> bool {
        self.at::<AtomicU32>(CHECKED_AT).load(SeqCst) != 0
    }

    pub(super) fn length_word(&self) -> &AtomicU64 {
        self.at(LENGTH_AT)
    }

    /// Only for a block of a checked map that has its word.
    pub(super) fn checksum_word(&self, block: u32) -> &AtomicU32 {
        self.at(checksum_offset_of(block))
    }

    fn page_word(&self, block: u32) -> Word<'_> {
        Word { stored: self.at(PAGES_AT + (block / PAGE_BLOCKS) as usize * 4), inverted: ABSENT }
    }

    pub(super) fn place(&self, block: u32) -> Place<'_> {
        if block >= BLOCKS_PER_SEGMENT {
            return Place::Nowhere;
        }
        let at = offset_of(block);
        if self.magic() != DENSE {
            let page = self.page_word(block);
            let seen = page.load();
            return match has_words(seen) {
                true => Place::Word(Word { stored: self.at(at), inverted: seen & ABSENT }),
                false => Place::Page(page),
            };
        }
        // On a full tmpfs even reading a hole would end the process. Its words are zero.
        let allocated = self.allocated().load(SeqCst) as usize;
        if (1..=at).contains(&allocated) && !self.mapping.can_read(at - at % PAGE_BYTES) {
            return Place::Nowhere;
        }
        Place::Word(Word { stored: self.at(at), inverted: 0 })
    }

    /// Makes sure that a block's word can be written. Its page may be a hole in the map's file; on a full disk a store
    /// there would end the process (rule H14).
    ///
    /// # Errors
    /// ENOSPC.
    pub fn make_room(&self, block: u32) -> Result<(), i32> {
        if block >= BLOCKS_PER_SEGMENT {
            return Ok(());
        }
        let at = offset_of(block);
        let start = at - at % PAGE_BYTES;
        if self.magic() != DENSE {
            let page = self.page_word(block);
            if !has_words(page.load()) {
                self.make_room_for_header()?;
                self.mapping.make_room(start, PAGE_BYTES)?;
                if self.is_checked() {
                    let first = block - block % PAGE_BLOCKS;
                    self.mapping.make_room(checksum_offset_of(first), PAGE_BYTES)?;
                }
                // A page that is being discarded stays as it is. Whoever claims a block there waits, and comes again.
                page.update(|now| (!State(now).is_claimed()).then_some(now | HAS_WORDS));
            }
            return Ok(());
        }
        let allocated = self.allocated().load(SeqCst) as usize;
        if allocated == 0 {
            let was_written = |block| !self.is_untouched(block);
            return match was_written(block) || at != start && was_written(block - 1) {
                true => Ok(()),
                false => self.mapping.make_room(start, PAGE_BYTES),
            };
        }
        let end = start + PAGE_BYTES;
        if end > allocated {
            self.mapping.make_room(allocated, end - allocated)?;
            self.allocated().fetch_max(end as u32, SeqCst);
        }
        Ok(())
    }

    /// [`Map::make_room`] for a range of blocks.
    ///
    /// # Errors
    /// ENOSPC.
    pub fn make_room_for(&self, blocks: Range<u32>) -> Result<(), i32> {
        by_page(blocks).try_for_each(|run| self.make_room(run.start))
    }

    /// Makes the room that [`crate::access::discard`] needs for blocks inside the file: at most three pages.
    ///
    /// # Errors
    /// ENOSPC.
    #[doc(hidden)]
    pub fn make_room_to_discard(&self, blocks: Range<u32>) -> Result<(), i32> {
        by_page(blocks).try_for_each(|run| match run.len() < PAGE_BLOCKS as usize {
            true => self.make_room(run.start),
            false => self.make_room_for_header(),
        })
    }

    pub(super) fn make_room_for_header(&self) -> Result<(), i32> {
        if self.magic() == UNUSED {
            self.mapping.make_room(0, HEADER_BYTES)?;
            self.at::<AtomicU64>(0).store(u64::from_ne_bytes(SPARSE), SeqCst);
        }
        Ok(())
    }
}
