//! The pace that all processes with bulk writes share (rule H16).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Turns are handed out at most this many microseconds ahead, so that a slow pace is soon forgotten.
const AHEAD_MAX: u64 = 2_000_000;

/// Part of the board. Zeros, which older drivers leave there, mean no limit.
#[repr(C)]
#[derive(Debug, Default)]
pub struct BulkPace {
    microseconds_per_mebibyte: AtomicU64,
    /// When the next turn begins, in microseconds of [`crate::sys::uptime`].
    next_turn: AtomicU64,
}

impl BulkPace {
    /// Sets the least time for each MiB of log; zero for no limit.
    pub fn set(&self, pace: Duration) {
        self.microseconds_per_mebibyte.store(pace.as_micros() as u64, Relaxed);
    }

    /// Whether there is a limit.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.microseconds_per_mebibyte.load(Relaxed) != 0
    }

    /// When the turns that were handed out end; zero before the first.
    #[must_use]
    pub fn busy_until(&self) -> u64 {
        self.next_turn.load(Relaxed) / 1000
    }

    /// Accounts for bytes that a process has logged. Returns when it may go on. Times are [`crate::sys::uptime`]'s.
    pub fn take_turn(&self, bytes: u64, now: u64) -> u64 {
        let cost = bytes.saturating_mul(self.microseconds_per_mebibyte.load(Relaxed)) >> 20;
        if cost == 0 {
            return now;
        }
        let begins = |next: u64| next.clamp(now * 1000, now * 1000 + AHEAD_MAX);
        let taken = self.next_turn.try_update(Relaxed, Relaxed, |next| Some(begins(next) + cost));
        begins(taken.unwrap_or_default()) / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_follow_each_other_and_idle_time_is_not_saved_up() {
        let pace = BulkPace::default();
        assert_eq!([5, 5].map(|now| pace.take_turn(1 << 30, now)), [5, 5]);
        pace.set(Duration::from_millis(40));
        assert_eq!(
            [5, 5, 6, 900, 900].map(|now| pace.take_turn(1 << 18, now)),
            [5, 15, 25, 900, 910]
        );
        assert_eq!([1000, 1000].map(|now| pace.take_turn(u64::MAX, now)), [1000, 3000]);
        pace.set(Duration::ZERO);
        assert_eq!(pace.take_turn(1 << 18, 1000), 1000);
    }
}
