//! When a replica moves to a new pin, and how the server that it leaves is drained (rules M7, M13). Pure.

use std::time::Duration;

use types::REPLICA_BEHIND_BYTES_MAX;

/// A new server is started when one transaction takes this long, or at this lag.
const STUCK_MAX: Duration = Duration::from_millis(300);
const LAG_MAX: Duration = Duration::from_secs(5);
/// Clients that were passed to a server have arrived by then.
const ARRIVED_AFTER: Duration = Duration::from_secs(1);
/// The lag at which a draining server closes idle connections, and the others between transactions: if it still
/// follows, and if it does not.
const IDLE_LAG_MAX: Duration = Duration::from_secs(3);
const BUSY_LAG_MAX: Duration = Duration::from_secs(60);
const STOPPED_LAG_MAX: Duration = Duration::from_secs(5);
/// The same without lag, and when it is ended whatever runs on it.
const IDLE_DRAIN_MAX: Duration = Duration::from_secs(300);
const BUSY_DRAIN_MAX: Duration = Duration::from_secs(600);
const DRAIN_MAX: Duration = Duration::from_secs(6 * 3600);
/// With so many newer servers, one closes its connections between transactions; with more than twice, it is ended.
const SUCCESSORS_MAX: usize = 3;

/// The last start of a successor, if the running server caught up first.
#[derive(Clone, Copy, Default)]
pub struct WastedStart {
    pub time: Duration,
    /// What the running server had to replay then.
    pub backlog_bytes: u32,
}

impl WastedStart {
    /// How long this much is expected to take. A small transaction that takes as long as a bulk load is another kind of
    /// work, such as a table scan for each row.
    fn allowance(self, backlog_bytes: u32) -> Duration {
        self.time * backlog_bytes.min(self.backlog_bytes) / self.backlog_bytes.max(1)
    }
}

/// What is known of a server.
#[derive(Clone, Copy, Default)]
pub struct Facts {
    pub lag: Duration,
    pub stuck_for: Duration,
    pub start_time: Duration,
    /// Log that it has been given and has not applied.
    pub backlog_bytes: u32,
    pub wasted_start: WastedStart,
    pub has_stopped: bool,
    pub is_over_cache: bool,
    /// Log written since its pin.
    pub age_bytes: u64,
    pub clients: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drain {
    Wait,
    CloseIdle,
    CloseBusy,
    End,
}

impl Facts {
    /// Why the server of this instance has to be replaced before long.
    pub fn wear(&self, instance: &str) -> Option<String> {
        // From 3/8 to 6/8 of what the control plane allows, by name, so that replicas move at different times.
        let share = u64::from(crc32c::crc32c(instance.as_bytes()) % 1024);
        let age_max = REPLICA_BEHIND_BYTES_MAX / 8 * 3 / 1024 * (1024 + share);
        if self.is_over_cache {
            return Some("its changed pages exceed --cache-size".to_owned());
        }
        (self.age_bytes > age_max)
            .then(|| format!("{} MiB were written since its pin", age_max >> 20))
    }

    /// Whether a new server would probably be current sooner.
    pub fn is_slow(&self) -> bool {
        self.stuck_for > STUCK_MAX.max(self.wasted_start.allowance(self.backlog_bytes))
            || self.lag > LAG_MAX.max(2 * self.start_time)
    }

    /// For a server that was replaced so long ago.
    pub fn drain(&self, since: Duration, successors: usize) -> Drain {
        let is_older = |sixteenths| self.age_bytes > REPLICA_BEHIND_BYTES_MAX / 16 * sixteenths;
        let lag_max = if self.has_stopped { STOPPED_LAG_MAX } else { BUSY_LAG_MAX };
        if since < ARRIVED_AFTER {
            Drain::Wait
        } else if self.clients == 0
            || since > DRAIN_MAX
            || is_older(15)
            || successors > 2 * SUCCESSORS_MAX
        {
            Drain::End
        } else if self.lag > lag_max
            || since > BUSY_DRAIN_MAX
            || is_older(14)
            || successors >= SUCCESSORS_MAX
        {
            Drain::CloseBusy
        } else if self.lag > IDLE_LAG_MAX || since > IDLE_DRAIN_MAX || is_older(13) {
            Drain::CloseIdle
        } else {
            Drain::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_closes_connections_but_never_ends_a_server_that_has_some() {
        let drain = |lag, has_stopped, clients| {
            let facts =
                Facts { lag: Duration::from_secs(lag), has_stopped, clients, ..Facts::default() };
            facts.drain(Duration::from_secs(100), 1)
        };
        assert_eq!(drain(0, false, 1), Drain::Wait);
        assert_eq!(drain(10, false, 1), Drain::CloseIdle);
        assert_eq!(drain(10, true, 1), Drain::CloseBusy);
        assert_eq!(drain(10_000, false, 1), Drain::CloseBusy);
        assert_eq!(drain(0, false, 0), Drain::End);
    }

    #[test]
    fn a_wasted_start_delays_the_next_move_only_for_a_similar_backlog() {
        let [second, long] = [1, 2].map(Duration::from_secs);
        let stuck = Facts { stuck_for: second, start_time: long, ..Facts::default() };
        assert!(stuck.is_slow());
        let wasted_start = WastedStart { time: long, backlog_bytes: 4 << 20 };
        let is_slow = |backlog_bytes| Facts { wasted_start, backlog_bytes, ..stuck }.is_slow();
        assert_eq!([60_000, 3 << 20, 9 << 20].map(is_slow), [true, false, false]);
    }

    #[test]
    fn a_server_is_replaced_and_then_ended_before_it_loses_its_pin() {
        let aged = |age_bytes| Facts { age_bytes, clients: 1, ..Facts::default() };
        assert!(aged(REPLICA_BEHIND_BYTES_MAX / 4 * 3).wear("any").is_some());
        assert_eq!(aged(REPLICA_BEHIND_BYTES_MAX - (32 << 20)).drain(ARRIVED_AFTER, 1), Drain::End);
    }
}
