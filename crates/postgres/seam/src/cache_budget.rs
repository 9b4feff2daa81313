//! How many blocks PostgreSQL may add to the cache before the driver looks at its size again (rule H22).

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};

use crate::{BLOCK_BYTES, sys};

/// Longer than a round of eviction. After that, the driver may be gone.
const VALID_MILLISECONDS: u64 = 10_000;
/// For each block beyond the budget. It is bounded because the process may hold a lock that eviction is waiting for.
const PAUSE_MILLISECONDS: u32 = 5;

/// Part of the board. All zeros mean that there is no budget.
#[repr(C)]
#[derive(Debug, Default)]
pub struct CacheBudget {
    blocks: AtomicI64,
    valid_until: AtomicU64,
}

impl CacheBudget {
    /// Replaces the budget; with `None`, nobody pauses.
    pub fn set(&self, bytes: Option<u64>) {
        self.set_at(bytes, sys::uptime());
    }

    fn set_at(&self, bytes: Option<u64>, now: u64) {
        self.blocks.store((bytes.unwrap_or(u64::MAX) / BLOCK_BYTES).cast_signed(), SeqCst);
        self.valid_until.store(bytes.map_or(0, |_| now + VALID_MILLISECONDS), SeqCst);
    }

    /// Whether there is a budget, perhaps an expired one.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.valid_until.load(SeqCst) != 0
    }

    /// Whether more has been added than it allows.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.blocks.load(SeqCst) < 0
    }

    /// Counts blocks that are about to be added, and pauses for each one beyond the budget.
    pub fn spend(&self, blocks: impl Iterator) {
        let beyond = blocks.filter(|_| !self.take(sys::uptime()));
        beyond.for_each(|_| sys::sleep(PAUSE_MILLISECONDS));
    }

    /// Counts one block. Returns whether it may be added at once.
    fn take(&self, now: u64) -> bool {
        self.blocks.fetch_sub(1, SeqCst) > 0 || now >= self.valid_until.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_beyond_the_budget_pause_until_it_is_lifted_or_expires() {
        let budget = CacheBudget::default();
        assert!(budget.take(1));
        budget.set_at(Some(2 * BLOCK_BYTES), 1);
        assert!(budget.take(2) && budget.take(2) && !budget.is_exceeded());
        assert!(!budget.take(VALID_MILLISECONDS) && budget.is_exceeded());
        assert!(budget.take(VALID_MILLISECONDS + 1));
        budget.set_at(None, 1);
        assert!(budget.take(2) && !budget.is_exceeded());
    }
}
