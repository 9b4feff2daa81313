//! Each storage node's processes: whether the current one has opened its store, and how the last ones ended. In memory
//! only, and instants come in (rule C80).
//!
//! Restarts are recognised from heartbeats alone, so a node that is killed or panics counts too, as does one of 0.2.0,
//! which reports no failures.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::{NodeFailure, NodeHealth, NodeState};
use types::NodeId;

use crate::health::liveness::STALE_AFTER;

/// A process that has served for so long has started well.
const STABLE_AFTER: Duration = Duration::from_secs(5);
/// So many processes in a row that did not are a crash loop.
const LOOP_STARTS: u32 = 3;
const ERROR_BYTES_MAX: usize = 500;
/// Failures are kept for so many nodes that have sent no heartbeat; the oldest goes first.
const UNHEARD_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Process {
    pid: u32,
    /// Its first heartbeat with an open store.
    opened: Option<Instant>,
    heard: Instant,
    has_failed: bool,
}

impl Process {
    fn is_stable(&self) -> bool {
        self.opened.is_some_and(|opened| self.heard.duration_since(opened) >= STABLE_AFTER)
    }
}

#[derive(Debug, Default)]
struct Starts {
    current: Option<Process>,
    /// Processes in a row that ended before they were stable.
    failed: u32,
    /// Those of them that had opened the store. After these, an open store proves nothing.
    crashed: u32,
    last_failure: Option<(NodeFailure, Instant)>,
}

impl Starts {
    fn end_current(&mut self) {
        let Some(process) = self.current.as_mut().filter(|process| !process.has_failed) else {
            return;
        };
        process.has_failed = true;
        if !process.is_stable() {
            self.failed = self.failed.saturating_add(1);
            self.crashed = self.crashed.saturating_add(u32::from(process.opened.is_some()));
        }
    }

    fn state(&self, now: Instant) -> NodeState {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < STALE_AFTER;
        let has_just_failed = self.last_failure.as_ref().is_some_and(|(_, at)| is_recent(*at));
        match self.current.filter(|process| is_recent(process.heard)) {
            None if has_just_failed => NodeState::Failing,
            None => NodeState::Silent,
            Some(process) if process.has_failed || self.crashed >= LOOP_STARTS => {
                NodeState::Failing
            }
            Some(process) if process.opened.is_some() => NodeState::Up,
            Some(_) if has_just_failed || self.failed >= LOOP_STARTS => NodeState::Failing,
            Some(_) => NodeState::Starting,
        }
    }
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct NodeStarts(BTreeMap<NodeId, Starts>);

impl NodeStarts {
    /// Takes a heartbeat.
    pub fn heard(&mut self, node: NodeId, pid: u32, is_open: bool, now: Instant) {
        let starts = self.0.entry(node).or_default();
        // In a container, every process may have the same pid.
        let is_over = |process: Process| {
            process.pid != pid || !is_open && (process.opened.is_some() || process.has_failed)
        };
        if starts.current.is_some_and(is_over) {
            starts.end_current();
            starts.current = None;
        }
        let first = Process { pid, opened: None, heard: now, has_failed: false };
        let process = starts.current.get_or_insert(first);
        process.heard = now;
        // One that waited for disk space has not ended after all.
        process.has_failed &= process.opened.is_some();
        process.opened = process.opened.or(is_open.then_some(now));
        if process.is_stable() && !process.has_failed {
            (starts.failed, starts.crashed, starts.last_failure) = (0, 0, None);
        }
    }

    /// Takes a node's report that it cannot go on. It may come from a second process that was started by mistake, so
    /// it says nothing about another that sends heartbeats.
    pub fn failed(&mut self, node: NodeId, failure: &NodeFailure, now: Instant) {
        let starts = self.0.entry(node).or_default();
        let is_repeated =
            starts.last_failure.as_ref().is_some_and(|(last, _)| last.pid == failure.pid);
        if starts.current.is_some_and(|process| process.pid == failure.pid) {
            starts.end_current();
        } else if !is_repeated {
            starts.failed = starts.failed.saturating_add(1);
        }
        let error =
            input::abbreviate(&failure.error, ERROR_BYTES_MAX).replace(char::is_control, " ");
        starts.last_failure = Some((NodeFailure::new(failure.pid, error), now));
        self.forget_oldest_unheard();
    }

    fn forget_oldest_unheard(&mut self) {
        let unheard = self.0.iter().filter(|(_, starts)| starts.current.is_none());
        let unheard =
            unheard.filter_map(|(node, starts)| Some((starts.last_failure.as_ref()?.1, *node)));
        if unheard.clone().count() > UNHEARD_MAX
            && let Some((_, oldest)) = unheard.min()
        {
            self.0.remove(&oldest);
        }
    }

    /// `Up`, `Starting`, `Failing` or `Silent`.
    pub fn state(&self, node: NodeId, now: Instant) -> NodeState {
        self.0.get(&node).map_or(NodeState::Silent, |starts| starts.state(now))
    }

    /// [`NodeStarts::state`], with the failures.
    pub fn health(&self, node: NodeId, now: Instant) -> NodeHealth {
        let mut health = NodeHealth::new(node, self.state(node, now));
        if let Some(starts) = self.0.get(&node) {
            health.failed_starts = starts.failed;
            health.last_error = starts.last_failure.as_ref().map(|(last, _)| last.error.clone());
        }
        health
    }

    /// The nodes that are failing.
    pub fn failing(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let failing =
            self.0.iter().filter(move |(_, starts)| starts.state(now) == NodeState::Failing);
        failing.map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node {
        starts: NodeStarts,
        name: NodeId,
        now: Instant,
    }

    impl Node {
        fn new() -> Node {
            let name = "a1".parse().expect("valid");
            Node { starts: NodeStarts::default(), name, now: Instant::now() }
        }

        /// A second later.
        fn beat(&mut self, pid: u32, is_open: bool) -> NodeState {
            self.now += Duration::from_secs(1);
            self.starts.heard(self.name, pid, is_open, self.now);
            self.health().state
        }

        fn fail(&mut self, pid: u32, error: &str) -> NodeState {
            self.starts.failed(self.name, &NodeFailure::new(pid, error.to_owned()), self.now);
            self.health().state
        }

        fn health(&self) -> NodeHealth {
            self.starts.health(self.name, self.now)
        }
    }

    #[test]
    fn a_node_is_up_only_while_its_store_is_open() {
        let mut node = Node::new();
        assert_eq!(node.health().state, NodeState::Silent);
        assert_eq!([node.beat(1, false), node.beat(1, true)], [NodeState::Starting, NodeState::Up]);
        assert_eq!([node.beat(1, false), node.beat(1, true)], [NodeState::Starting, NodeState::Up]);
        node.now += STALE_AFTER;
        assert_eq!(node.health().state, NodeState::Silent);
    }

    #[test]
    fn a_node_that_cannot_open_its_store_is_failing_until_it_can() {
        let mut node = Node::new();
        node.beat(1, false);
        assert_eq!(node.fail(1, "permission\ndenied"), NodeState::Failing);
        for pid in 2..=9 {
            assert_eq!(node.beat(pid, false), NodeState::Failing);
            assert_eq!(node.fail(pid, "permission\ndenied"), NodeState::Failing);
        }
        let problem = "node a1 keeps failing (9 starts in a row); last error: permission denied";
        assert_eq!(node.health().problem().as_deref(), Some(problem));
        node.beat(10, false);
        assert!((0..6).all(|_| node.beat(10, true) == NodeState::Up));
        assert_eq!(node.health(), NodeHealth::new(node.name, NodeState::Up));
    }

    #[test]
    fn a_node_that_keeps_dying_with_an_open_store_is_failing_until_it_has_run_for_a_while() {
        let mut node = Node::new();
        for pid in 1..=3 {
            node.beat(pid, false);
            assert_eq!(node.beat(pid, true), NodeState::Up);
        }
        node.beat(4, false);
        assert!((0..5).all(|_| node.beat(4, true) == NodeState::Failing));
        assert_eq!(node.beat(4, true), NodeState::Up);
    }

    #[test]
    fn a_second_process_does_not_discredit_the_one_that_serves() {
        let mut node = Node::new();
        for pid in 2..20 {
            node.beat(1, true);
            assert_eq!(node.fail(pid, "cannot lock"), NodeState::Up);
        }
        assert_eq!(node.fail(1, "sync failed"), NodeState::Failing);
        assert_eq!(node.beat(1, true), NodeState::Failing, "a heartbeat that was on its way");
    }

    #[test]
    fn a_node_that_waits_for_disk_space_is_failing_until_it_has_some() {
        let mut node = Node::new();
        node.beat(1, false);
        for _ in 0..20 {
            node.now += Duration::from_secs(1);
            assert_eq!(node.fail(1, "disk full"), NodeState::Failing);
        }
        assert_eq!((node.health().failed_starts, node.beat(1, true)), (1, NodeState::Up));
    }

    #[test]
    fn failures_of_unregistered_nodes_are_kept_within_a_limit() {
        let (mut starts, now) = (NodeStarts::default(), Instant::now());
        for number in 0..UNHEARD_MAX + 10 {
            let name = format!("n{number}").parse().expect("valid");
            starts.failed(name, &NodeFailure::new(1, "x".repeat(9_000)), now);
        }
        assert_eq!(starts.failing(now).count(), UNHEARD_MAX);
    }
}
