//! How long a file's growth waits for eviction at the cache's limit (rule H19). Pure.

/// Without progress.
const PATIENCE_MILLISECONDS: u64 = 30_000;

/// A checkpoint can take the cache far beyond its limit, so the time starts again whenever the surplus is smaller
/// than ever before in this wait. That can happen only a finite number of times.
pub(crate) struct EvictionWait {
    least_surplus: u32,
    deadline: u64,
}

impl EvictionWait {
    pub(crate) fn begin(now: u64) -> EvictionWait {
        EvictionWait { least_surplus: u32::MAX, deadline: now + PATIENCE_MILLISECONDS }
    }

    pub(crate) fn has_expired(&mut self, surplus: u32, now: u64) -> bool {
        if surplus < self.least_surplus {
            *self = EvictionWait { least_surplus: surplus, ..EvictionWait::begin(now) };
        }
        now >= self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second in which a wait expires, given the surplus in each.
    fn expiry(surplus: impl Fn(u32) -> u32) -> Option<u32> {
        let mut wait = EvictionWait::begin(0);
        (0..1000).find(|second| wait.has_expired(surplus(*second), u64::from(*second) * 1000))
    }

    #[test]
    fn a_wait_lasts_while_the_surplus_reaches_new_lows() {
        assert_eq!(expiry(|_| 100), Some(30));
        assert_eq!(expiry(|second| 100 + second % 2), Some(30));
        assert_eq!(expiry(|second| 100 - second.min(80)), Some(110));
    }
}
