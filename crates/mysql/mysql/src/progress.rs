//! How far one server of a replica has followed the binary log. Pure: instants are arguments.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use types::Lsn;

use crate::events::TableName;

/// The number of one of the writer's binary logs, and an offset in it.
pub type Place = (u64, u64);

/// Without an answer from storage for so long, the lag is unknown.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A server that says nothing for so long counts as making no progress.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Events that the server was given.
struct Sent {
    /// Their end in the stream.
    end: u64,
    /// The durable point as of which they were read, and when that was learned.
    at: Lsn,
    learned: Instant,
}

pub struct Progress {
    unapplied: VecDeque<Sent>,
    /// The server's position in the stream, when it last reported one, and since when it has work without moving.
    applied: u64,
    reported: Instant,
    moved: Instant,
    /// The server shows the volume as of about here.
    pub applied_at: Lsn,
    /// When storage last answered; `None` until the server is connected.
    pub polled: Option<Instant>,
    /// Why and since when it follows no more.
    pub stopped: Option<(String, Instant)>,
    /// Why another server should replace it, though it still follows.
    pub flaw: Option<&'static str>,
    /// New clients go to another server.
    pub is_replaced: bool,
    /// How far the log was passed on, and how far a comparison lets it be.
    pub place: Place,
    pub limit: Option<Place>,
    /// The tables that it was given changes of since they were last taken from here, and its count of DDL statements.
    pub changed: BTreeSet<TableName>,
    pub definitions: u64,
}

impl Progress {
    pub fn new(pin: Lsn, place: Place, now: Instant) -> Progress {
        Progress {
            unapplied: VecDeque::new(),
            applied: 0,
            reported: now,
            moved: now,
            applied_at: pin,
            polled: None,
            stopped: None,
            flaw: None,
            is_replaced: false,
            place,
            limit: None,
            changed: BTreeSet::new(),
            definitions: 0,
        }
    }

    pub fn on_sent(&mut self, end: u64, (at, learned): (Lsn, Instant), now: Instant) {
        if self.is_idle() {
            self.moved = now;
        }
        match self.unapplied.back_mut() {
            Some(last) if last.at == at => last.end = end,
            _ => self.unapplied.push_back(Sent { end, at, learned }),
        }
    }

    pub fn on_applied(&mut self, position: u64, now: Instant) {
        self.reported = now;
        if std::mem::replace(&mut self.applied, position) != position {
            self.moved = now;
        }
        while let Some(sent) = self.unapplied.pop_front_if(|sent| sent.end <= position) {
            self.applied_at = sent.at;
        }
    }

    /// The first reason counts.
    pub fn stop(&mut self, why: String, now: Instant) {
        self.stopped.get_or_insert((why, now));
    }

    pub fn backlog_bytes(&self) -> u32 {
        let bytes = self.unapplied.back().map_or(0, |sent| sent.end.saturating_sub(self.applied));
        bytes.try_into().unwrap_or(u32::MAX)
    }

    pub fn is_idle(&self) -> bool {
        self.unapplied.is_empty()
    }

    /// The age of the oldest commit that the server does not show.
    pub fn lag(&self, now: Instant) -> Option<Duration> {
        let oldest = self.unapplied.front().map(|sent| sent.learned);
        if let Some((_, since)) = self.stopped {
            return Some(now.duration_since(oldest.unwrap_or(since)).max(Duration::from_millis(1)));
        }
        let is_heard = now.duration_since(self.polled?) < SILENCE_MAX;
        oldest
            .map(|oldest| self.known_until(now).duration_since(oldest))
            .or(is_heard.then_some(Duration::ZERO))
    }

    /// For how long it has been at one transaction.
    pub fn stuck_for(&self, now: Instant) -> Duration {
        if self.is_idle() {
            Duration::ZERO
        } else {
            self.known_until(now).duration_since(self.moved)
        }
    }

    fn known_until(&self, now: Instant) -> Instant {
        if now.duration_since(self.reported) < ANSWER_WITHIN { self.reported } else { now }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_has_everything_and_hears_storage_has_no_lag() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut progress = Progress::new(Lsn(1), (1, 4), start);
        assert_eq!(progress.lag(start), None);
        progress.polled = Some(start);
        progress.on_sent(100, (Lsn(2), start), start);
        assert_eq!(progress.stuck_for(start + second), second);
        progress.on_applied(50, start + second);
        assert_eq!(progress.lag(start + second), Some(second));
        assert_eq!(progress.stuck_for(start + second), Duration::ZERO);
        progress.on_applied(100, start + second);
        assert_eq!(progress.lag(start + second), Some(Duration::ZERO));
        assert_eq!(progress.lag(start + SILENCE_MAX), None);
        progress.stop(String::new(), start + second);
        assert_eq!(progress.lag(start + 2 * second), Some(second));
    }
}
