//! When a replica moves to a new pin, and how the server that it leaves is drained (rules M7, M13, M20, M22 and
//! `changed-pages-may-outgrow`). Pure.

use std::time::Duration;

/// A new server is started when one transaction takes this long, or at this lag.
const STUCK_MAX: Duration = Duration::from_millis(300);
const LAG_MAX: Duration = Duration::from_secs(5);
/// While its cache is being filled, replay waits for pages, and so would a successor's. Only this lag counts then.
const COLD_LAG_MAX: Duration = Duration::from_secs(15);
/// Clients stay on a server that is stuck for up to this long, while its successor's cache is being filled.
const WAITING_STUCK_MAX: Duration = Duration::from_secs(1);
/// A server is gaining if its lag falls by so much in this time.
const GAIN_MIN: Duration = Duration::from_millis(300);
const TREND_EVERY: Duration = Duration::from_secs(3);
/// Clients that were passed to a server have arrived by then.
const ARRIVED_AFTER: Duration = Duration::from_secs(1);
/// The lag at which a draining server closes idle connections, and the others between transactions.
const IDLE_LAG_MAX: Duration = Duration::from_secs(3);
const BUSY_LAG_MAX: Duration = Duration::from_secs(60);
/// It closes connections that are not in use after this long in any case.
const UNUSED_DRAIN_MAX: Duration = Duration::from_secs(300);
/// With so many newer servers, one closes its connections between transactions; with more than twice, it is ended.
const SUCCESSORS_MAX: usize = 3;
/// Fewer changed pages than this are no reason to move or to drain, however small the cache: starting up changes some.
const CHANGED_PAGES_MIN: u64 = 2048;
/// A server is replaced when it has used this share of its connection ids.
const USED_IDS_MAX: f64 = 0.75;

/// The pages that replay has changed, which cannot be evicted, and the space for them. All numbers count pages.
#[derive(Clone, Copy, Default)]
pub struct Changed {
    /// Those of one server, and those of all servers of the replica.
    pub own: u64,
    pub total: u64,
    /// `--cache-size`.
    pub cache: u64,
    /// How many the disk can hold in all, once everything else is evicted.
    pub capacity: u64,
}

impl Changed {
    /// Why the current server is to be replaced. It goes on changing pages while it drains, so most of the disk must still
    /// be free. A move frees nothing while clients stay on the old server, so the next waits for that as long as it can.
    fn wear(self, has_predecessor: bool) -> Option<&'static str> {
        let disk_max = if has_predecessor { self.capacity / 2 } else { self.capacity / 4 };
        if self.own <= CHANGED_PAGES_MIN {
            None
        } else if self.own > self.cache && !has_predecessor {
            Some("its changed pages exceed --cache-size")
        } else {
            (self.own > disk_max).then_some("its changed pages are filling the disk")
        }
    }

    /// The share of the capacity that is used, as far as a replaced server is to answer for it.
    fn pressure(self) -> f64 {
        if self.own <= CHANGED_PAGES_MIN { 0.0 } else { self.total as f64 / self.capacity as f64 }
    }

    /// Whether a replaced server must follow no more.
    pub fn fills_disk(self) -> bool {
        self.pressure() > 0.9
    }
}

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

/// Whether a server's lag is falling, as when it makes up for its start.
#[derive(Clone, Copy, Default)]
pub struct Trend {
    /// The last sample: the server's age, and its lag then.
    last: Option<(Duration, Duration)>,
    is_rising: bool,
}

impl Trend {
    pub fn observe(&mut self, age: Duration, lag: Duration) {
        if self.last.is_none_or(|(at, _)| age >= at + TREND_EVERY) {
            self.is_rising = self.last.is_some_and(|(_, before)| lag + GAIN_MIN > before);
            self.last = Some((age, lag));
        }
    }

    pub fn is_gaining(self) -> bool {
        !self.is_rising
    }
}

/// What a pin takes, as shares of what it may.
#[derive(Clone, Copy, Default)]
pub struct Cost {
    /// Of the log for which the control plane keeps any pin.
    pub log: f64,
    /// Of a storage node's free space; `None` if no pin is kept for longer.
    pub space: Option<f64>,
}

impl Cost {
    /// At 1 the pin is given up.
    pub fn spent(self) -> f64 {
        // The control plane does not wait for the replica at its own limit.
        (self.log * 16.0 / 15.0).min(self.space.unwrap_or(f64::MAX))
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
    pub changed: Changed,
    /// A server that it has replaced is still draining, and follows.
    pub has_predecessor: bool,
    /// The share of its connection ids that it has given out.
    pub used_ids: f64,
    /// It is still getting its predecessor's cache.
    pub is_warming: bool,
    /// See [`Trend`].
    pub is_gaining: bool,
    /// Of its pin.
    pub age: Duration,
    pub cost: Cost,
    /// How long it may keep sessions once it is replaced.
    pub hold_time: Duration,
    pub clients: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drain {
    Wait,
    /// Those that ping, or have been idle for minutes.
    CloseUnused,
    CloseIdle,
    CloseBusy,
    /// Also transactions that have no snapshot.
    CloseStale,
    End,
}

impl Facts {
    /// Why the server of this instance has to be replaced before long.
    pub fn wear(&self, instance: &str) -> Option<String> {
        if let Some(why) = self.changed.wear(self.has_predecessor) {
            return Some(why.to_owned());
        }
        if self.used_ids > USED_IDS_MAX {
            return Some("its connection ids are running out".to_owned());
        }
        // From 1 to 2, by name, so that replicas move at different times.
        let factor = 1.0 + f64::from(crc32c::crc32c(instance.as_bytes()) % 1024) / 1024.0;
        if self.cost.log < factor * 3.0 / 8.0 {
            None
        } else if self.cost.space.is_none_or(|space| space > factor / 8.0) {
            Some("its pin holds too many old page versions".to_owned())
        } else {
            (self.age > self.hold_time.mul_f64(factor / 12.0)).then(|| "its pin is old".to_owned())
        }
    }

    /// Whether a new server would probably be current sooner.
    pub fn is_slow(&self) -> bool {
        if self.is_warming {
            return self.lag > COLD_LAG_MAX.max(2 * self.start_time);
        }
        self.is_behind(STUCK_MAX)
    }

    /// Whether clients are better off here than on a successor with a cold cache.
    pub fn can_wait_for_successor(&self) -> bool {
        !self.has_stopped && !self.is_behind(WAITING_STUCK_MAX) && self.cost.spent() < 1.0
    }

    fn is_behind(&self, stuck_max: Duration) -> bool {
        self.stuck_for > stuck_max.max(self.wasted_start.allowance(self.backlog_bytes))
            || !self.is_gaining && self.lag > LAG_MAX.max(2 * self.start_time)
    }

    /// For a server that was replaced so long ago.
    pub fn drain(&self, since: Duration, successors: usize) -> Drain {
        let spent = self.cost.spent().max(since.div_duration_f64(self.hold_time));
        let disk = self.changed.pressure();
        if since < ARRIVED_AFTER {
            Drain::Wait
        } else if self.clients == 0 || spent >= 1.0 || successors > 2 * SUCCESSORS_MAX {
            Drain::End
        } else if self.has_stopped {
            Drain::CloseStale
        } else if self.lag > BUSY_LAG_MAX
            || spent > 0.93
            || disk > 0.8
            || successors >= SUCCESSORS_MAX
        {
            Drain::CloseBusy
        } else if self.lag > IDLE_LAG_MAX || spent > 0.86 || disk > 0.6 {
            Drain::CloseIdle
        } else if since > UNUSED_DRAIN_MAX {
            Drain::CloseUnused
        } else {
            Drain::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn in_use() -> Facts {
        Facts { clients: 1, hold_time: 6 * HOUR, ..Facts::default() }
    }

    #[test]
    fn lag_closes_connections_but_never_ends_a_server_that_has_some() {
        let drain = |lag, has_stopped, clients| {
            let facts = Facts { lag: Duration::from_secs(lag), has_stopped, clients, ..in_use() };
            facts.drain(Duration::from_secs(100), 1)
        };
        assert_eq!(drain(0, false, 1), Drain::Wait);
        assert_eq!(drain(10, false, 1), Drain::CloseIdle);
        assert_eq!(drain(0, true, 1), Drain::CloseStale);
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
    fn a_short_stall_neither_replaces_a_cold_server_nor_switches_to_one() {
        let stuck = |ms, is_warming| Facts {
            stuck_for: Duration::from_millis(ms),
            is_warming,
            ..Facts::default()
        };
        assert!(stuck(600, false).is_slow());
        assert!(stuck(600, false).can_wait_for_successor());
        assert!(!stuck(1500, false).can_wait_for_successor());
        assert!(!stuck(2500, true).is_slow());
        assert!(Facts { lag: Duration::from_secs(16), ..stuck(0, true) }.is_slow());
    }

    #[test]
    fn a_server_that_lags_stays_while_it_gains() {
        let mut trend = Trend::default();
        let is_slow = [(0, 12), (3, 10), (4, 11), (6, 8), (9, 8)].map(|(age, lag)| {
            let lag = Duration::from_secs(lag);
            trend.observe(Duration::from_secs(age), lag);
            Facts { lag, is_gaining: trend.is_gaining(), ..Facts::default() }.is_slow()
        });
        assert_eq!(is_slow, [false, false, false, false, true]);
    }

    #[test]
    fn a_server_is_replaced_and_then_ended_before_it_loses_its_pin() {
        let costing = |log, space| Facts { cost: Cost { log, space }, ..in_use() };
        for (worn, spent) in [((0.75, None), (0.95, None)), ((40.0, Some(0.26)), (90.0, Some(1.0)))]
        {
            assert!(costing(worn.0, worn.1).wear("any").is_some());
            assert_eq!(costing(worn.0, worn.1).drain(ARRIVED_AFTER, 1), Drain::Wait);
            assert_eq!(costing(spent.0, spent.1).drain(ARRIVED_AFTER, 1), Drain::End);
        }
    }

    #[test]
    fn a_pin_that_has_room_lasts_by_time_whatever_the_log() {
        let roomy = |log, age| Facts { cost: Cost { log, space: Some(0.1) }, age, ..in_use() };
        assert_eq!(roomy(100.0, HOUR / 3).wear("any"), None);
        assert!(roomy(100.0, HOUR).wear("any").is_some());
        assert_eq!(roomy(0.3, 100 * HOUR).wear("any"), None);
        let drain = |hours| roomy(100.0, HOUR).drain(HOUR.mul_f64(hours), 1);
        assert_eq!(drain(5.0), Drain::CloseUnused);
        assert_eq!([5.3, 5.9, 6.0].map(drain), [Drain::CloseIdle, Drain::CloseBusy, Drain::End]);
    }

    fn changing(own: u64, total: u64, cache: u64) -> Facts {
        Facts { changed: Changed { own, total, cache, capacity: 100_000 }, ..in_use() }
    }

    #[test]
    fn changed_pages_start_a_move_while_most_of_the_disk_is_free() {
        let moves = |own, cache, has_predecessor| {
            Facts { has_predecessor, ..changing(own, own, cache) }.wear("any").is_some()
        };
        assert_eq!([2000, 4000].map(|own| moves(own, 100, false)), [false, true]);
        assert_eq!([24_000, 26_000].map(|own| moves(own, 90_000, false)), [false, true]);
        assert_eq!([49_000, 51_000].map(|own| moves(own, 100, true)), [false, true]);
    }

    #[test]
    fn a_replaced_server_outgrows_the_cache_and_closes_connections_only_as_the_disk_fills() {
        let states = [50_000, 70_000, 85_000, 95_000].map(|total| {
            let facts = changing(30_000, total, 100);
            (facts.drain(ARRIVED_AFTER, 1), facts.changed.fills_disk())
        });
        let closing = [Drain::Wait, Drain::CloseIdle, Drain::CloseBusy, Drain::CloseBusy];
        assert_eq!(states.map(|(drain, _)| drain), closing);
        assert_eq!(states.map(|(_, stops)| stops), [false, false, false, true]);
        assert_eq!(changing(1000, 95_000, 100).drain(ARRIVED_AFTER, 1), Drain::Wait);
    }

    #[test]
    fn a_server_is_replaced_before_its_connection_ids_run_out() {
        let moves = |used_ids| Facts { used_ids, ..in_use() }.wear("any").is_some();
        assert_eq!([0.7, 0.8].map(moves), [false, true]);
    }
}
