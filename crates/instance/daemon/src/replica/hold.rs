//! Works out what a replica's hold on old page versions costs, and when it must end. Pure: instants are arguments.
//!
//! - D220: the cost is the age of the oldest log that is not replayed, and the volume's growth on each node since
//!   then. The replica keeps the history for that itself, so a new leader of the control plane needs none.
//! - D221: a hold that has passed a limit is being ended until it costs less than half of every limit.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use registry::{Hold, HoldLimit, NodeSpace, ReplayState, VolumeSpace};
use types::Lsn;

/// At so many samples, at least half of them are dropped.
const SAMPLES_MAX: u32 = 1024;
/// A replay that has log to apply and no query in its way moves within this time.
const MOVES_WITHIN: Duration = Duration::from_secs(60);
/// One that no query holds up any more gains on the writer within this time.
const GAINS_WITHIN: Duration = Duration::from_secs(300);
/// Versions and their copies in the hot log take less than so many times their log. More growth has another cause,
/// such as a repair.
const GROWTH_PER_LOG_MAX: u64 = 4;

/// What an engine's daemon sees of its server.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// How far it has replayed.
    pub replayed: Lsn,
    /// How far it has the log on its own disk.
    pub received: Lsn,
    /// Anything but `Stalled`, which the meter finds out.
    pub replay: ReplayState,
    /// See [`Hold::disk_free_bytes`].
    pub disk_free_bytes: Option<u64>,
    /// See [`Hold::limit_seconds`].
    pub limit_seconds: u64,
    /// See [`Hold::limit_percent`].
    pub limit_percent: u64,
}

/// The volume when a durable point was first reported.
#[derive(Debug)]
struct Sample {
    durable: Lsn,
    at: Instant,
    nodes: Vec<NodeSpace>,
}

/// A hold that is being ended.
#[derive(Clone, Copy, Debug)]
struct Ending {
    limit: HoldLimit,
    /// The least that the replica has been behind since, and when.
    least: (u64, Instant),
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct HoldMeter {
    /// Oldest first. At most the first one has been replayed.
    samples: VecDeque<Sample>,
    /// As last reported.
    nodes: Vec<NodeSpace>,
    /// Where replay was when it last moved or had a reason not to, and when.
    progress: Option<(Lsn, Instant)>,
    ending: Option<Ending>,
}

impl HoldMeter {
    /// Takes an answer of the control plane.
    pub(crate) fn note(&mut self, space: VolumeSpace, now: Instant) {
        let newest = self.samples.back().map(|sample| sample.durable);
        // A new leader may have heard the writer before the nodes.
        if !space.nodes.is_empty() {
            self.nodes = space.nodes;
        }
        let Some(durable) = space.durable.filter(|durable| Some(*durable) > newest) else { return };
        if self.samples.len() >= SAMPLES_MAX as usize {
            self.thin(now);
        }
        self.samples.push_back(Sample { durable, at: now, nodes: self.nodes.clone() });
    }

    /// Keeps the first two samples, which date the present position, and evenly spaced ones after them.
    fn thin(&mut self, now: Instant) {
        let Some(first) = self.samples.get(1).map(|sample| sample.at) else { return };
        let spacing = now.saturating_duration_since(first) / (SAMPLES_MAX / 2);
        let mut due = first + spacing;
        self.samples.retain(|sample| {
            let is_due = sample.at > due;
            if is_due {
                due = sample.at + spacing;
            }
            is_due || sample.at <= first
        });
    }

    /// The hold of a server in this state.
    pub(crate) fn measure(&mut self, seen: &Observation, now: Instant) -> Hold {
        self.forget_before(seen.replayed);
        let oldest = self.samples.iter().find(|sample| sample.durable > seen.replayed);
        let age = oldest.map_or(Duration::ZERO, |sample| now.saturating_duration_since(sample.at));
        let end = self.samples.back().map_or(Lsn::ZERO, |sample| sample.durable).max(seen.received);

        let mut hold = Hold::default();
        hold.behind_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        hold.behind_bytes = end.0.saturating_sub(seen.replayed.0);
        (hold.replay, hold.disk_free_bytes) = (seen.replay, seen.disk_free_bytes);
        (hold.limit_seconds, hold.limit_percent) = (seen.limit_seconds, seen.limit_percent);
        self.add_storage_cost(&mut hold, seen.replayed);
        let is_losing = self.follow_ending(&mut hold, now);
        let is_excused = age.is_zero() || hold.is_held_up();
        let before = self.progress.filter(|(at, _)| *at == seen.replayed && !is_excused);
        let (_, moved) = *self.progress.insert(before.unwrap_or((seen.replayed, now)));
        if is_losing || now.saturating_duration_since(moved) > MOVES_WITHIN {
            hold.replay = ReplayState::Stalled;
        }
        hold
    }

    /// The log and the space that a fixed position holds. No position before `oldest` is asked for again.
    pub(crate) fn measure_pin(&mut self, oldest: Lsn, pin: Lsn, durable: Lsn) -> Hold {
        self.forget_before(oldest);
        let mut hold = Hold::default();
        hold.behind_bytes = durable.0.saturating_sub(pin.0);
        self.add_storage_cost(&mut hold, pin);
        hold
    }

    fn forget_before(&mut self, position: Lsn) {
        while self.samples.get(1).is_some_and(|next| next.durable <= position) {
            self.samples.pop_front();
        }
    }

    fn add_storage_cost(&self, hold: &mut Hold, since: Lsn) {
        let first =
            self.samples.partition_point(|sample| sample.durable <= since).saturating_sub(1);
        let growth_max = hold.behind_bytes.saturating_mul(GROWTH_PER_LOG_MAX);
        let growth = |now: &NodeSpace| {
            // A node that has joined since counts from its first sample.
            let mut history = self.samples.range(first..).flat_map(|sample| &sample.nodes);
            let before = history.find(|before| before.node == now.node).unwrap_or(now);
            now.stored_bytes.saturating_sub(before.stored_bytes).min(growth_max)
        };
        let costs = self.nodes.iter().map(|node| (growth(node), node));
        let share = |(bytes, node): &(u64, &NodeSpace)| {
            (u128::from(*bytes) << 64) / (u128::from(node.free_bytes) + 1)
        };
        if let Some((bytes, node)) = costs.max_by_key(share) {
            (hold.node, hold.node_bytes) = (Some(node.node), bytes);
            hold.node_free_bytes = node.free_bytes;
        }
    }

    /// Sets [`Hold::exceeded`]; returns whether the replica has long failed to gain on the writer all the same.
    fn follow_ending(&mut self, hold: &mut Hold, now: Instant) -> bool {
        let going_on = self.ending.filter(|_| hold.limit_beyond(2).is_some());
        hold.exceeded = hold.limit_beyond(1).or(going_on.map(|ending| ending.limit));
        let least = going_on.map(|ending| ending.least);
        let least = least.filter(|(bytes, _)| *bytes <= hold.behind_bytes);
        let least = least.unwrap_or((hold.behind_bytes, now));
        self.ending = hold.exceeded.map(|limit| Ending { limit, least });
        now.saturating_duration_since(least.1) > GAINS_WITHIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// A writer that logs a megabyte a second, on two nodes of which the second has less space.
    struct Run {
        meter: HoldMeter,
        begun: Instant,
        second: u64,
        seen: Observation,
    }

    impl Run {
        fn new(limit_seconds: u64, limit_percent: u64) -> Run {
            let seen = Observation {
                replayed: Lsn::ZERO,
                received: Lsn::ZERO,
                replay: ReplayState::WaitingForQuery,
                disk_free_bytes: None,
                limit_seconds,
                limit_percent,
            };
            let mut run =
                Run { meter: HoldMeter::default(), begun: Instant::now(), second: 0, seen };
            run.step();
            run
        }

        fn step(&mut self) -> Hold {
            let (written, now) = (self.second * MB, self.begun + Duration::from_secs(self.second));
            let node = |(name, size): (&str, u64)| NodeSpace {
                node: name.parse().expect("a name"),
                stored_bytes: 500 * MB + written,
                free_bytes: size * MB - written,
            };
            let nodes = [("a1", 900_000), ("b1", 100_000)].map(node).into();
            self.meter.note(VolumeSpace { durable: Some(Lsn(written)), nodes }, now);
            self.meter.measure(&self.seen, now)
        }

        /// Lets time pass, in which the replica replays so many megabytes a second.
        fn pass(&mut self, seconds: u64, speed: f64) -> Hold {
            for _ in 0..seconds {
                self.second += 1;
                let replayed = self.seen.replayed.0 + (speed * MB as f64) as u64;
                self.seen.replayed = Lsn(replayed.min(self.second * MB));
                self.step();
            }
            self.step()
        }
    }

    #[test]
    fn a_long_hold_is_measured_in_bounded_memory_and_ends_at_half_its_limit() {
        let mut run = Run::new(20_000, 90);
        let hold = run.pass(20_001, 0.0);
        assert_eq!((hold.behind_ms, hold.behind_bytes), (20_000_000, 20_001 * MB));
        assert_eq!((hold.replay, hold.exceeded), (ReplayState::WaitingForQuery, None));
        assert!(run.meter.samples.len() <= SAMPLES_MAX as usize);
        assert_eq!(run.pass(1, 0.0).exceeded, Some(HoldLimit::Time));
        run.seen.replay = ReplayState::Running;
        let hold = run.pass(900, 11.0);
        assert!((10_900..=11_002).contains(&(hold.behind_ms / 1000)), "{hold:?}");
        assert_eq!((hold.replay, hold.exceeded), (ReplayState::Running, Some(HoldLimit::Time)));
        assert_eq!(run.pass(110, 11.0).exceeded, None);
        let hold = run.pass(1_000, 11.0);
        assert_eq!((hold.behind_ms, hold.behind_bytes, hold.node_bytes), (0, 0, 0));
    }

    #[test]
    fn each_pin_costs_the_growth_since_it() {
        let mut run = Run::new(1000, 90);
        run.pass(100, 0.0);
        for (pin, cost) in [(70, 30), (10, 90)] {
            let hold = run.meter.measure_pin(Lsn(10 * MB), Lsn(pin * MB), Lsn(100 * MB));
            assert_eq!((hold.behind_bytes, hold.node_bytes), (cost * MB, cost * MB));
        }
    }

    #[test]
    fn the_node_with_the_least_space_decides() {
        let mut run = Run::new(100_000, 1);
        let hold = run.pass(1_000, 0.0);
        assert_eq!(hold.node.map(|node| node.to_string()).as_deref(), Some("b1"));
        assert_eq!((hold.node_bytes, hold.node_percent(), hold.exceeded), (1_000 * MB, 1, None));
        assert_eq!(run.pass(1, 0.0).exceeded, Some(HoldLimit::Storage));
        run.seen.limit_percent = 3;
        assert_eq!(run.step().exceeded, Some(HoldLimit::Storage), "still above half of that");
        run.seen.limit_percent = 4;
        assert_eq!(run.step().exceeded, None);
    }

    #[test]
    fn replay_is_stalled_when_it_stands_without_a_reason_or_cannot_catch_up() {
        let mut run = Run::new(1_000, 90);
        run.pass(100, 0.0);
        run.seen.replay = ReplayState::Running;
        assert_eq!(run.pass(60, 0.0).replay, ReplayState::Running);
        assert_eq!(run.pass(1, 0.0).replay, ReplayState::Stalled);
        assert_eq!(run.pass(1_000, 0.5).replay, ReplayState::Running, "slow, within its limits");
        assert_eq!(run.pass(1_100, 0.5).replay, ReplayState::Stalled);
    }

    #[test]
    fn a_replica_that_is_current_costs_nothing_whatever_the_nodes_do() {
        let mut run = Run::new(1, 0);
        let node = "a1".parse().expect("a name");
        let nodes = vec![NodeSpace { node, stored_bytes: 1 << 40, free_bytes: 0 }];
        run.meter.note(VolumeSpace { durable: None, nodes }, run.begun);
        let hold = run.meter.measure(&run.seen, run.begun + Duration::from_secs(3_600));
        assert_eq!((hold.behind_ms, hold.node_bytes, hold.exceeded), (0, 0, None));
    }
}
