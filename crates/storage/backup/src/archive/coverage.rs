//! Up to which moment the archived log holds every acknowledged commit (rule B5). Pure.

use std::collections::VecDeque;

use types::Lsn;

use crate::time::Time;

/// Observations kept while the archiver is behind.
const WAITING_MAX: usize = 1024;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// Every commit acknowledged before this moment ends at or below this position.
    waiting: VecDeque<(Time, Lsn)>,
    /// The latest observation whose position has been archived.
    pub observed: Time,
    /// The latest commit time in the archived log.
    pub committed: Time,
}

impl Coverage {
    /// After `time`, a read quorum of every group had nothing beyond `bound`.
    pub fn observe(&mut self, time: Time, bound: Lsn) {
        if self.waiting.len() == WAITING_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back((time, bound));
    }

    /// The last complete moment, with the log archived up to `position`.
    pub fn through(&mut self, position: Lsn, now: Time) -> Time {
        // Bounds can fall, when a recovery truncates the log.
        if let Some(last) = self.waiting.iter().rposition(|(_, bound)| *bound <= position) {
            self.observed = self.waiting.drain(..=last).next_back().map_or(now, |(time, _)| time);
        }
        // What was acknowledged before a commit took its time precedes that commit in the log.
        self.observed.max(Time(self.committed.0.saturating_sub(1))).min(now)
    }
}
