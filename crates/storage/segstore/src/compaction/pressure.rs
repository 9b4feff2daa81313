//! When memory makes a flush due, and when appends wait for one (S27). Pure: sizes in, a decision out.
//!
//! Invariant: appends wait only for a flush that is due, for peers, or for a clone, whose pause expires. They never
//! wait for a durable point, which only further appends can bring.

/// How full the share of unflushed log is.
#[derive(Debug)]
pub(crate) struct Pressure {
    pub(super) bytes: u64,
    pub(super) limit: u64,
    /// Memory that flushes would free now.
    pub(super) freeable: u64,
    /// Memory of parts that wait for a missing part, a segment's copy or a clone.
    pub(super) waiting: u64,
}

impl Pressure {
    /// Memory that flushes may always fall behind by, however much cannot be flushed. Without it they would write
    /// a file for each batch.
    fn allowance(&self) -> u64 {
        self.limit / 8
    }

    /// Whether flushes no longer wait for the low-water mark (S36).
    pub(crate) fn is_short(&self) -> bool {
        self.bytes > self.limit / 8 * 5
    }

    /// Whether the segment that frees most is flushed, even if most of it must stay in memory.
    pub(crate) fn forces_flush(&self) -> bool {
        self.bytes > self.limit - self.limit / 4 && self.freeable > self.allowance() / 2
    }

    /// How near appends are to waiting for flushes: zero up to half of the limit, one when they wait.
    pub(crate) fn level(&self) -> f64 {
        let above = |bytes: u64, limit: u64| {
            (2.0 * bytes as f64 / limit.max(1) as f64 - 1.0).clamp(0.0, 1.0)
        };
        above(self.bytes, self.limit).min(above(self.freeable, self.allowance()))
    }

    /// Whether everything that adds parts waits for flushes.
    pub(crate) fn is_flush_behind(&self) -> bool {
        self.bytes > self.limit && self.freeable > self.allowance()
    }

    /// Whether writers wait. They leave room for what peers must send first.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_flush_behind() || self.waiting > self.limit - self.allowance()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 64;

    #[test]
    fn appends_wait_only_for_a_flush_that_is_due_or_for_peers_and_memory_is_bounded() {
        let sizes = || (0..=2 * LIMIT).step_by(3);
        for (freeable, waiting) in sizes().flat_map(|one| sizes().map(move |other| (one, other))) {
            for undurable in sizes() {
                let bytes = freeable + waiting + undurable;
                let pressure = Pressure { bytes, limit: LIMIT, freeable, waiting };
                assert!(
                    pressure.level() == 0.0 || (bytes > LIMIT / 2 && freeable > 0),
                    "{pressure:?}"
                );
                if pressure.is_flush_behind() {
                    assert_eq!(pressure.level(), 1.0);
                    assert!(pressure.forces_flush() && pressure.is_short(), "{pressure:?}");
                } else if pressure.is_behind() {
                    assert!(waiting > LIMIT * 3 / 4, "{pressure:?}");
                } else {
                    assert!(bytes <= LIMIT + undurable, "{pressure:?}");
                    assert!(waiting > 0 || undurable > LIMIT / 2 || bytes <= LIMIT, "{pressure:?}");
                }
            }
        }
    }
}
