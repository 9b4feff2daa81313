//! Up to which moment the archived log holds every acknowledged commit (rule B5). Pure.

use std::collections::VecDeque;

use types::Lsn;

use super::clock::Moment;
use crate::time::Time;

/// Observations kept while the archiver is behind.
const WAITING_MAX: usize = 1024;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// Every commit acknowledged before this moment ends at or below this position.
    waiting: VecDeque<(Moment, Lsn)>,
    /// The latest observation whose position has been archived.
    pub observed: Moment,
    /// The latest commit time in the archived log.
    pub committed: Time,
}

impl Coverage {
    /// After `moment`, a read quorum of every group had nothing beyond `bound`.
    pub fn observe(&mut self, moment: Moment, bound: Lsn) {
        if self.waiting.len() == WAITING_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back((moment, bound));
    }

    /// The last complete moment, with the log archived up to `position`.
    pub fn through(&mut self, position: Lsn, now: Time) -> Time {
        // Bounds can fall, when a recovery truncates the log.
        if let Some(last) = self.waiting.iter().rposition(|(_, bound)| *bound <= position) {
            self.observed = self.waiting[last].0;
            self.waiting.drain(..=last);
        }
        // What was acknowledged before a commit took its time precedes that commit in the log.
        self.observed.time.max(Time(self.committed.0.saturating_sub(1))).min(now)
    }

    /// The clock was stepped, so the times that were taken before vouch for nothing.
    pub fn forget_times(&mut self) {
        let waiting = self.waiting.iter_mut().map(|(moment, _)| moment);
        waiting.chain([&mut self.observed]).for_each(|moment| moment.time = Time(0));
        self.committed = Time(0);
    }
}
