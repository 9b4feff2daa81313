//! When each segment takes its next gossip turn: often while it is behind, seldom when nothing is
//! missing, since every turn wakes two processes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use types::SegmentId;

/// Between turns of a segment that knows of a gap or was just told a new history.
const HURRIED: Duration = Duration::from_millis(40);
/// Between turns at first; doubles while nothing is found.
const STEADY: Duration = Duration::from_millis(200);
/// Longest between turns, unless the segment is idle.
const LONGEST: Duration = Duration::from_secs(1);
/// Between turns of an idle segment: bounds how long an unnoticed gap stays in a volume without a writer.
const IDLE: Duration = Duration::from_secs(20);
/// Answers without news after which a segment is idle: one from each peer.
const IDLE_AFTER: usize = types::COPIES - 1;

struct Turn {
    at: Instant,
    interval: Duration,
    /// Answers without news since the segment last had any, or a writer.
    quiet: usize,
}

/// The turns of all segments.
#[derive(Default)]
pub(crate) struct Pace {
    turns: BTreeMap<SegmentId, Turn>,
    queue: BTreeSet<(Instant, SegmentId)>,
}

impl Pace {
    /// When the next turn is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// The segment takes its next turn soon, and the following ones quickly.
    pub(crate) fn hurry(&mut self, segment: SegmentId, now: Instant) {
        let sooner = now + HURRIED;
        match self.turns.get_mut(&segment) {
            Some(turn) if turn.at <= sooner => (turn.interval, turn.quiet) = (HURRIED, 0),
            _ => self.set(segment, Turn { at: sooner, interval: HURRIED, quiet: 0 }),
        }
    }

    /// A peer had nothing new, and no writer feeds the segment. A turn without such an answer is repeated
    /// at the ordinary interval.
    pub(crate) fn note_quiet(&mut self, segment: SegmentId, now: Instant) {
        let Some(turn) = self.turns.get_mut(&segment) else { return };
        turn.quiet = IDLE_AFTER.min(turn.quiet + 1);
        if turn.quiet == IDLE_AFTER {
            self.set(segment, Turn { at: now + IDLE, interval: LONGEST, quiet: IDLE_AFTER });
        }
    }

    /// A writer is back, or a peer is ahead: the segment is not idle.
    pub(crate) fn wake(&mut self, segment: SegmentId, now: Instant) {
        match self.turns.get_mut(&segment) {
            Some(turn) if turn.quiet == IDLE_AFTER => self.hurry(segment, now),
            Some(turn) => turn.quiet = 0,
            None => {}
        }
    }

    /// The segments whose turn it is; their next one is set.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<SegmentId> {
        let mut due = Vec::new();
        while let Some((_, segment)) = self.queue.first().copied().filter(|(at, _)| *at <= now) {
            let turn = self.turns.get(&segment);
            let (before, quiet) = turn.map_or((HURRIED, 0), |turn| (turn.interval, turn.quiet));
            let interval = if before < STEADY { STEADY } else { (before * 2).min(LONGEST) };
            self.set(segment, Turn { at: now + before, interval, quiet });
            due.push(segment);
        }
        due
    }

    /// The segment is gone.
    pub(crate) fn forget(&mut self, segment: SegmentId) {
        if let Some(turn) = self.turns.remove(&segment) {
            self.queue.remove(&(turn.at, segment));
        }
    }

    fn set(&mut self, segment: SegmentId, turn: Turn) {
        self.forget(segment);
        self.queue.insert((turn.at, segment));
        self.turns.insert(segment, turn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{GroupId, VolumeId};

    #[test]
    fn turns_slow_down_until_something_is_found_missing() {
        let segment = SegmentId { volume: VolumeId(1), group: GroupId(0) };
        let mut pace = Pace::default();
        let mut now = Instant::now();
        pace.hurry(segment, now);
        let mut waits = Vec::new();
        for _ in 0..7 {
            let at = pace.next().expect("scheduled");
            waits.push(at - now);
            now = at;
            assert_eq!(pace.due(now), vec![segment]);
            assert_eq!(pace.due(now), Vec::new());
        }
        assert!(waits.is_sorted(), "{waits:?}");
        assert_eq!((waits[0], waits[6]), (HURRIED, LONGEST));
        pace.hurry(segment, now);
        assert_eq!(pace.next(), Some(now + HURRIED));
        pace.forget(segment);
        assert_eq!(pace.next(), None);
    }

    #[test]
    fn an_idle_segment_waits_long_until_a_turn_fails_or_it_is_woken() {
        let segment = SegmentId { volume: VolumeId(1), group: GroupId(0) };
        let mut pace = Pace::default();
        let mut now = Instant::now();
        pace.hurry(segment, now);
        for _ in 0..IDLE_AFTER {
            assert!(pace.next() <= Some(now + LONGEST));
            now = pace.next().expect("scheduled");
            pace.due(now);
            pace.note_quiet(segment, now);
        }
        assert_eq!(pace.next(), Some(now + IDLE));
        now += IDLE;
        assert_eq!(pace.due(now), vec![segment]);
        assert_eq!(pace.next(), Some(now + LONGEST), "another peer is asked if this one is silent");
        pace.note_quiet(segment, now);
        assert_eq!(pace.next(), Some(now + IDLE));
        pace.wake(segment, now);
        pace.note_quiet(segment, now);
        assert_eq!(pace.next(), Some(now + HURRIED));
    }
}
