//! How far a writer may move the low-water mark (rules D320 to D322). Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use types::Lsn;

use crate::read_hold::Readers;

/// Age of the durable point that becomes the mark, if every reader is known.
const LOW_WATER_AGE: Duration = Duration::from_millis(500);
/// The same if a replica may have attached unnoticed. An epoch's mark stands still for as long.
const UNCONFIRMED_AGE: Duration = Duration::from_secs(8);
/// A read in this process holds the mark for at most this long.
const READ_AGE_MAX: Duration = Duration::from_secs(300);
/// A longer pause between two steps counts as this much: whatever stopped the writer may have stopped the readers too.
const STEP_MAX: Duration = Duration::from_millis(300);

/// A position as it was a fixed time ago.
#[derive(Debug, Default)]
struct Delayed {
    /// Later values, and when each is due.
    waiting: VecDeque<(Duration, Lsn)>,
    value: Lsn,
}

impl Delayed {
    fn step(&mut self, clock: Duration, delay: Duration, position: Lsn) -> Lsn {
        if position > self.waiting.back().map_or(self.value, |(_, last)| *last) {
            self.waiting.push_back((clock + delay, position));
        }
        while let Some(&(_, value)) = self.waiting.front().filter(|(due, _)| *due <= clock) {
            self.value = value;
            self.waiting.pop_front();
        }
        self.value
    }
}

/// One epoch's mark.
#[derive(Debug)]
pub(crate) struct LowWater {
    mark: Lsn,
    stepped: Instant,
    /// How long the epoch has run, without its stalls.
    clock: Duration,
    recent: Delayed,
    unconfirmed: Delayed,
    expired: Delayed,
}

impl LowWater {
    pub(crate) fn new(mark: Lsn, now: Instant) -> LowWater {
        let (recent, unconfirmed, expired) = Default::default();
        LowWater { mark, stepped: now, clock: Duration::ZERO, recent, unconfirmed, expired }
    }

    pub(crate) fn mark(&self) -> Lsn {
        self.mark
    }

    /// Takes the durable point that the nodes were last told, and returns the mark.
    pub(crate) fn step(&mut self, now: Instant, announced: Lsn, readers: Readers) -> Lsn {
        self.clock += now.saturating_duration_since(self.stepped).min(STEP_MAX);
        self.stepped = now;
        let recent = self.recent.step(self.clock, LOW_WATER_AGE, announced);
        let unconfirmed = self.unconfirmed.step(self.clock, UNCONFIRMED_AGE, announced);
        let expired = self.expired.step(self.clock, READ_AGE_MAX, announced);
        if self.clock >= UNCONFIRMED_AGE {
            let aged = recent.min(readers.confirmed).max(unconfirmed);
            self.mark = self.mark.max(aged.min(readers.replicas).min(readers.local.max(expired)));
        }
        self.mark
    }
}

#[cfg(test)]
mod tests;
