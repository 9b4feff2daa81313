//! What a replica's report of its hold entitles it to, and what it rules out (rules C130 and C132). Pure.
//!
//! The replica itself keeps to its limits, by cancelling queries. These are the bounds for one that cannot.

use registry::{BEHIND_MS, Hold, ReplayState};
use types::REPLICA_PROMOTION_BYTES_MAX;

/// Whether the replica keeps its page versions however much log it is behind.
pub(crate) fn is_extended(hold: &Hold) -> bool {
    // Its volume grows further while it catches up.
    let percent_max = hold.limit_percent.min(100).midpoint(100);
    hold.node.is_some() && hold.node_percent() <= percent_max && hold.replay != ReplayState::Stalled
}

/// Whether a promotion would cost the replica a report, or its server.
pub(crate) fn is_behind(hold: &Hold) -> bool {
    hold.replay != ReplayState::Pinned && hold.behind_bytes > REPLICA_PROMOTION_BYTES_MAX
        || hold.is_held_up() && hold.behind_ms >= BEHIND_MS
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Of a replica whose replay has waited for a query for a minute.
    pub(crate) fn of_report() -> Hold {
        let mut hold = Hold::default();
        (hold.replay, hold.behind_ms) = (ReplayState::WaitingForQuery, 60_000);
        (hold.node, hold.node_free_bytes) = ("a1".parse().ok(), 38 << 30);
        (hold.limit_seconds, hold.limit_percent) = (3600, 25);
        hold
    }

    fn changed(change: impl FnOnce(&mut Hold)) -> Hold {
        let mut hold = of_report();
        change(&mut hold);
        hold
    }

    #[test]
    fn a_hold_outlasts_its_limits_for_the_catch_up_but_never_fills_a_node() {
        assert!(is_extended(&of_report()));
        assert!(is_extended(&changed(|hold| hold.limit_seconds = 1)), "a limit that was lowered");
        assert!(is_extended(&changed(|hold| hold.node_bytes = 62 << 30)));
        assert!(!is_extended(&changed(|hold| hold.node_bytes = 63 << 30)));
        assert!(!is_extended(&changed(|hold| hold.replay = ReplayState::Stalled)));
        assert!(!is_extended(&changed(|hold| hold.node = None)), "nodes of 0.3.0");
    }

    #[test]
    fn a_replica_is_behind_with_a_report_in_its_way_or_with_much_to_replay() {
        assert!(is_behind(&of_report()));
        assert!(is_behind(&changed(|hold| hold.replay = ReplayState::Paused)));
        assert!(!is_behind(&changed(|hold| hold.behind_ms = BEHIND_MS - 1)));
        let catching_up = |bytes| {
            changed(|hold| (hold.replay, hold.behind_bytes) = (ReplayState::Running, bytes))
        };
        assert!(!is_behind(&catching_up(REPLICA_PROMOTION_BYTES_MAX)));
        assert!(is_behind(&catching_up(REPLICA_PROMOTION_BYTES_MAX + 1)));
        let pinned =
            changed(|hold| (hold.replay, hold.behind_bytes) = (ReplayState::Pinned, u64::MAX));
        assert!(!is_behind(&pinned) && is_extended(&pinned));
    }
}
