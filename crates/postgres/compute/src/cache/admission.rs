//! Which missed blocks a full cache takes in: those that were missed a short while before (rule C15). Pure.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use seam::SegmentName;

/// One miss is remembered for so many blocks of the cache, within bounds. The most take 16 MB.
const BLOCKS_PER_SLOT: u64 = 4;
const SLOTS_MIN: u64 = 64;
const SLOTS_MAX: u64 = 1 << 22;

/// Fingerprints of recent misses; zero is an empty slot.
#[derive(Debug, Default)]
pub(super) struct RecentMisses {
    slots: Vec<u32>,
    count: u64,
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

impl RecentMisses {
    /// Notes a miss in a cache of this many blocks. Returns whether it repeats a recent one.
    pub(super) fn is_repeated(
        &mut self,
        name: &SegmentName,
        block: u32,
        cache_blocks: u64,
    ) -> bool {
        // A power of two, because the cache's size varies a little and every change moves the slots.
        let slots = 1 << (cache_blocks / BLOCKS_PER_SLOT).clamp(SLOTS_MIN, SLOTS_MAX).ilog2();
        self.slots.resize(self.slots.len().max(slots), 0);
        self.count += 1;
        let key = hash((name, block));
        let (slot, fingerprint) = (&mut self.slots[key as usize % slots], (key >> 32) as u32 | 1);
        let is_repeated = *slot == fingerprint;
        if is_repeated {
            *slot = 0;
        } else if *slot == 0 || hash(self.count).is_multiple_of(2) {
            // Not always, or two blocks of one slot that are read in turn would keep each other out.
            *slot = fingerprint;
        }
        is_repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_working_set_is_admitted_among_blocks_that_are_read_once() {
        const CACHE_BLOCKS: u64 = 8192;
        let (mut misses, name) = (RecentMisses::default(), SegmentName::default());
        let (mut absent, mut once) = (Vec::from_iter(0..1000), 1000..);
        for _ in 0..30 {
            absent.retain(|block| !misses.is_repeated(&name, *block, CACHE_BLOCKS));
            assert!(!once.by_ref().take(500).any(|block| misses.is_repeated(
                &name,
                block,
                CACHE_BLOCKS
            )));
        }
        assert_eq!(absent, [0; 0]);
    }
}
