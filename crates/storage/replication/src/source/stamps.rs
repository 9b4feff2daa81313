//! Moments, each with a position at or below which every commit acknowledged before it ends (rule X4).

use std::collections::VecDeque;
use std::time::Instant;

use backup::Time;
use backup::source::{Cluster, Reader};
use types::Lsn;

/// When there are more, every other one is dropped.
const STAMPS_MAX: usize = 2048;

/// See the module's description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The moment on the wall clock, for people.
    pub time: Time,
    /// The same on the monotonic clock.
    pub at: Instant,
    /// The position.
    pub bound: Lsn,
}

impl Stamp {
    /// A stamp for the present moment. An acknowledged commit is on four members, so any three include one of them.
    ///
    /// # Errors
    /// When the list of groups or three members of one cannot be had.
    pub fn take<C: Cluster>(reader: &mut Reader<C>) -> anyhow::Result<Stamp> {
        let (time, at) = (reader.cluster.now(), Instant::now());
        reader.refresh()?;
        reader.survey_all()?;
        Ok(Stamp { time, at, bound: reader.surveys().bound().unwrap_or_default() })
    }
}

/// Recent stamps, and ever fewer older ones.
#[derive(Debug, Default)]
pub struct Stamps(VecDeque<Stamp>);

impl Stamps {
    /// Adds the newest. Bounds can fall, when a recovery truncates the log.
    pub fn push(&mut self, stamp: Stamp) {
        while self.0.pop_back_if(|last| last.bound >= stamp.bound).is_some() {}
        if self.0.len() >= STAMPS_MAX {
            self.0 = self.0.iter().copied().step_by(2).collect();
        }
        self.0.push_back(stamp);
    }

    /// The newest one that a log up to `position` covers.
    #[must_use]
    pub fn covered_by(&self, position: Lsn) -> Option<Stamp> {
        let covered = self.0.partition_point(|stamp| stamp.bound <= position);
        self.0.get(covered.checked_sub(1)?).copied()
    }

    /// The newest one.
    #[must_use]
    pub fn last(&self) -> Option<Stamp> {
        self.0.back().copied()
    }
}
