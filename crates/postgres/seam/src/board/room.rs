//! What the board says about room in the cache and the volume (rules H19, H22).

use std::sync::atomic::Ordering::SeqCst;

use super::{Board, NoRoom};
use crate::cache_budget::CacheBudget;
use crate::eviction_wait::EvictionWait;
use crate::sys;

/// Set beside [`NoRoom::Cache`] while eviction may yet make room.
const EVICTING: u32 = 1 << 16;
/// The bits above it say by how many units the cache exceeds its limit.
const SURPLUS_SHIFT: u32 = 17;
const SURPLUS: u32 = u32::MAX << SURPLUS_SHIFT;
const SURPLUS_UNIT_BYTES: u64 = 8 << 20;
/// How often a file's growth looks whether there is room.
const EVICTION_LOOK_MILLISECONDS: u32 = 5;

impl Board {
    /// Tells writes that would grow a relation to fail with ENOSPC, or not to for this reason.
    pub fn set_no_room(&self, why: NoRoom, full: bool) {
        match full {
            true => self.no_room.fetch_or(why as u32, SeqCst),
            false => self.no_room.fetch_and(!(why as u32), SeqCst),
        };
    }

    /// Says by how many bytes the cache exceeds its limit, if it is full, and whether growth is then to wait for eviction (rule H19).
    #[doc(hidden)]
    pub fn set_cache_full(&self, surplus: Option<u64>, is_evicting: bool) {
        let cache = NoRoom::Cache as u32;
        let bits = surplus.map_or(0, |bytes| {
            let units = (bytes / SURPLUS_UNIT_BYTES).min((SURPLUS >> SURPLUS_SHIFT).into()) as u32;
            cache | (u32::from(is_evicting) * EVICTING) | (units << SURPLUS_SHIFT)
        });
        let replace = |word| Some(word & !(cache | EVICTING | SURPLUS) | bits);
        self.no_room.try_update(SeqCst, SeqCst, replace).ok(); // it always has a value
    }

    /// Waits while eviction is making room. Returns whether files may grow.
    #[doc(hidden)]
    #[must_use]
    pub fn await_room(&self) -> bool {
        let mut wait = EvictionWait::begin(sys::uptime());
        loop {
            let word = self.no_room.load(SeqCst);
            let may_end = word & !SURPLUS == NoRoom::Cache as u32 | EVICTING && !self.is_fenced();
            if !may_end || wait.has_expired(word >> SURPLUS_SHIFT, sys::uptime()) {
                return word == 0;
            }
            sys::sleep(EVICTION_LOOK_MILLISECONDS);
        }
    }

    /// What may be added to the cache without a pause.
    #[doc(hidden)]
    #[must_use]
    pub fn cache_budget(&self) -> &CacheBudget {
        &self.wal.cache_budget
    }
}
