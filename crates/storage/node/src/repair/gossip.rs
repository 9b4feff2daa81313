//! When each segment takes its next gossip turn: often while it is behind, seldom when nothing is
//! missing, and never once all its peers are known to have the same (rule N7).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use types::{NodeId, SegmentId};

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
/// Turns a second that written segments share. Each still has one at least every [`IDLE`].
const SHARED_TURNS: u32 = 8;
/// New log after which a segment's turn is not put off.
const BUSY_BYTES: usize = 1 << 20;

struct Turn {
    at: Instant,
    interval: Duration,
    /// Answers without news since the segment last had any, or a writer.
    quiet: usize,
    /// The peers that have had exactly the same since then.
    equal: Vec<NodeId>,
    /// If only a writer's parts keep it awake, their bytes since its last turn.
    written: Option<usize>,
}

impl Turn {
    fn new(at: Instant, interval: Duration) -> Turn {
        Turn { at, interval, quiet: 0, equal: Vec::new(), written: None }
    }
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
            Some(turn) if turn.at <= sooner => *turn = Turn::new(turn.at, HURRIED),
            _ => self.set(segment, Turn::new(sooner, HURRIED)),
        }
    }

    /// A writer has sent parts to a full segment. The writer also shows it any gap, so its turns need not come soon.
    pub(crate) fn note_written(&mut self, segment: SegmentId, bytes: usize, now: Instant) {
        let mut latest = now + self.shared_interval();
        if !self.turns.contains_key(&segment) {
            self.set(segment, Turn::new(latest, LONGEST));
        }
        let turn = self.turns.get_mut(&segment).expect("it has a turn");
        turn.quiet = 0;
        turn.equal.clear();
        let written = turn.written.insert(turn.written.unwrap_or(0).saturating_add(bytes));
        if *written >= BUSY_BYTES {
            latest = now + LONGEST;
        }
        if turn.at > latest {
            self.reschedule(segment, latest);
        }
    }

    fn shared_interval(&self) -> Duration {
        let awake = u32::try_from(self.turns.len()).unwrap_or(u32::MAX);
        (LONGEST * awake / SHARED_TURNS).clamp(LONGEST, IDLE)
    }

    /// A peer had nothing new, and no writer feeds the segment. A turn without such an answer is repeated
    /// at the ordinary interval.
    pub(crate) fn note_quiet(&mut self, segment: SegmentId, now: Instant) {
        let Some(turn) = self.turns.get_mut(&segment) else { return };
        turn.quiet = IDLE_AFTER.min(turn.quiet + 1);
        if turn.quiet == IDLE_AFTER {
            turn.interval = LONGEST;
            self.reschedule(segment, now + IDLE);
        }
    }

    /// As [`Pace::note_quiet`], and the peer has exactly the same. After all peers the segment takes no turn until it is woken.
    pub(crate) fn note_equal(&mut self, segment: SegmentId, peer: NodeId, now: Instant) {
        self.note_quiet(segment, now);
        let Some(turn) = self.turns.get_mut(&segment) else { return };
        if !turn.equal.contains(&peer) {
            turn.equal.push(peer);
        }
        if turn.equal.len() == IDLE_AFTER {
            self.forget(segment);
        }
    }

    /// The segment is being rebuilt, or it differs from a peer.
    pub(crate) fn wake(&mut self, segment: SegmentId, now: Instant) {
        match self.turns.get_mut(&segment) {
            Some(turn) if turn.quiet < IDLE_AFTER && turn.at <= now + LONGEST => {
                *turn = Turn::new(turn.at, turn.interval);
            }
            _ => self.hurry(segment, now),
        }
    }

    /// The segments whose turn it is; their next one is set.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<SegmentId> {
        let (mut due, shared) = (Vec::new(), self.shared_interval());
        while let Some((_, segment)) = self.queue.first().copied().filter(|(at, _)| *at <= now) {
            let turn = self.turns.get_mut(&segment).expect("a queued segment has a turn");
            let before = turn.interval;
            turn.interval = if before < STEADY { STEADY } else { (before * 2).min(LONGEST) };
            turn.written = turn.written.and(Some(0));
            let is_routine = before == LONGEST && turn.written.is_some();
            self.reschedule(segment, now + if is_routine { shared } else { before });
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

    fn reschedule(&mut self, segment: SegmentId, at: Instant) {
        let Some(turn) = self.turns.get_mut(&segment) else { return };
        self.queue.remove(&(std::mem::replace(&mut turn.at, at), segment));
        self.queue.insert((at, segment));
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

    /// The turns of each segment in a minute, if each gets so many bytes ten times a second.
    fn turns_while_written(bytes: &[usize]) -> Vec<usize> {
        let (mut pace, begun) = (Pace::default(), Instant::now());
        let mut turns = vec![0; bytes.len()];
        for now in (0..600).map(|step| begun + Duration::from_millis(100) * step) {
            for (group, bytes) in (0..).map(GroupId).zip(bytes) {
                pace.note_written(SegmentId { volume: VolumeId(1), group }, *bytes, now);
            }
            pace.due(now).iter().for_each(|segment| turns[segment.group.0 as usize] += 1);
        }
        turns
    }

    #[test]
    fn written_segments_share_their_turns_but_a_busy_one_keeps_its_own() {
        assert_eq!(turns_while_written(&[100; 4]), [59; 4]);
        for count in [40, 160] {
            let turns = turns_while_written(&[vec![BUSY_BYTES], vec![100; count]].concat());
            assert!(turns[0] >= 50 && turns[1..].iter().all(|turns| *turns >= 2), "{turns:?}");
            assert!(turns[1..].iter().sum::<usize>() <= 9 * 60, "{turns:?}");
        }
    }

    #[test]
    fn a_written_segment_that_differs_from_a_peer_does_not_wait_for_its_share() {
        let segment = |group| SegmentId { volume: VolumeId(1), group: GroupId(group) };
        let (mut pace, now) = (Pace::default(), Instant::now());
        (0..200).for_each(|group| pace.note_written(segment(group), 100, now));
        pace.wake(segment(199), now);
        let turns = (1..=50).flat_map(|step| pace.due(now + Duration::from_millis(100) * step));
        assert!(turns.filter(|due| *due == segment(199)).count() >= 5);
    }

    #[test]
    fn a_segment_sleeps_only_when_every_peer_has_the_same() {
        let segment = SegmentId { volume: VolumeId(1), group: GroupId(0) };
        let (mut pace, now) = (Pace::default(), Instant::now());
        let hear = |pace: &mut Pace, peers: &[&str]| {
            peers
                .iter()
                .for_each(|peer| pace.note_equal(segment, peer.parse().expect("a name"), now));
            pace.next()
        };
        pace.hurry(segment, now);
        assert_eq!(hear(&mut pace, &["a", "b", "c", "d", "a", "b"]), Some(now + IDLE));
        assert_eq!(hear(&mut pace, &["e"]), None);
        pace.wake(segment, now);
        assert_eq!(hear(&mut pace, &["a", "b", "c", "d"]), Some(now + HURRIED));
        pace.wake(segment, now);
        assert_eq!(hear(&mut pace, &["e"]), Some(now + HURRIED));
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
