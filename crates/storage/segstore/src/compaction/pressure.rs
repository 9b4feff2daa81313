//! When memory makes a flush due, and when appends wait for one (S27). Pure: sizes in, a decision out.
//!
//! Invariant: appends wait only for a flush that is due, for peers, or for a clone, whose pause expires. They never
//! wait for a durable point, which only further appends can bring.

/// How full the share of unflushed log is.
#[derive(Debug, Default)]
pub(crate) struct Pressure {
    bytes: u64,
    limit: u64,
    /// Memory that flushes would free now.
    freeable: u64,
    /// Memory of parts that wait for a missing part, a segment's copy or a clone.
    waiting: u64,
    /// The segment whose flush frees most.
    largest: Option<usize>,
}

impl Pressure {
    /// `segments` lists each one's freeable and waiting bytes. It is called only above half of the limit.
    pub(crate) fn new(
        bytes: u64,
        limit: u64,
        segments: impl FnOnce() -> Vec<(u64, u64)>,
    ) -> Pressure {
        if bytes <= limit / 2 {
            return Pressure { bytes, limit, ..Pressure::default() };
        }
        let segments = segments();
        Pressure {
            bytes,
            limit,
            freeable: segments.iter().map(|(freeable, _)| freeable).sum(),
            waiting: segments.iter().map(|(_, waiting)| waiting).sum(),
            largest: (0..segments.len()).max_by_key(|at| segments[*at].0),
        }
    }

    /// Memory that flushes may always fall behind by, however much cannot be flushed. Without it they would write
    /// a file for each batch.
    fn allowance(&self) -> u64 {
        self.limit / 8
    }

    /// The segment to flush, even if most of it must stay in memory.
    pub(crate) fn flush(&self) -> Option<usize> {
        let is_near = self.bytes > self.limit - self.limit / 4;
        self.largest.filter(|_| is_near && self.freeable > self.allowance() / 2)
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
                let segments = || vec![(0, waiting), (freeable / 3, 0), (freeable / 3 * 2, 0)];
                let pressure = Pressure::new(bytes, LIMIT, segments);
                assert!(
                    pressure.level() == 0.0 || (bytes > LIMIT / 2 && freeable > 0),
                    "{pressure:?}"
                );
                if pressure.is_flush_behind() {
                    assert_eq!(pressure.level(), 1.0);
                    assert_eq!(pressure.flush(), Some(2), "{pressure:?}");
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
