//! What the writer's statements mean for replicas: where one may start, and when it must start anew (rule M11). Pure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mysql_seam::Note;
use serde::{Deserialize, Serialize};
use types::Lsn;

/// Replicas do not wait for a statement that takes longer. Their recovery undoes it.
const LONG_AFTER: Duration = Duration::from_millis(500);
/// Statements that have overlapped for so long are asked to leave a gap. One alone never is.
const OVERLAP_MAX: Duration = Duration::from_millis(550);

/// The content of the page `keys::activity()`, as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// Grows whenever the data changes in a way that the binary log does not show.
    pub unlogged: u64,
    /// Whether a short statement is under way, and the last position before that without one.
    pub is_busy: bool,
    pub quiet_at: u64,
    /// Whether a long one is under way, and how many of those have ended.
    pub has_long: bool,
    pub long_ended: u64,
}

impl Activity {
    /// A writer of release 0.2.0 stores no such page, and may be in any statement.
    pub fn decode(page: Option<&[u8]>) -> Activity {
        let unknown = Activity { has_long: true, ..Activity::default() };
        page.and_then(|page| serde_json::from_slice(page).ok()).unwrap_or(unknown)
    }

    pub fn is_quiet(self) -> bool {
        !self.is_busy && !self.has_long
    }

    /// Why a server that started at `self` cannot follow up to `now`.
    pub fn obstacle(self, now: Activity) -> Option<&'static str> {
        if now.unlogged != self.unlogged {
            return Some("the writer made a change that is not in its binary log");
        }
        let has_ended =
            self.has_long && now.long_ended != self.long_ended || self.is_busy && now != self;
        has_ended.then_some("a statement that ran when it started has ended")
    }
}

struct Running {
    since: Instant,
    is_long: bool,
    is_unlogged: bool,
}

/// Keeps the activity in step with the server's notes.
pub struct Tracker {
    pub activity: Activity,
    running: HashMap<u64, Running>,
    busy_since: Instant,
}

impl Tracker {
    /// For a server that is about to recover, which counts as a statement of thread 0. A crash during a statement can
    /// leave the tables and the binary log in disagreement for good.
    pub fn new(stored: Activity, at: Lsn, now: Instant) -> Tracker {
        let activity =
            Activity { unlogged: stored.unlogged + u64::from(!stored.is_quiet()), ..stored };
        let mut tracker = Tracker { activity, running: HashMap::new(), busy_since: now };
        tracker.take(Note::Begin(0), at, now);
        tracker
    }

    /// `at` is the end of the records before the note.
    pub fn take(&mut self, note: Note, at: Lsn, now: Instant) {
        match note {
            Note::Begin(thread) => {
                if !self.activity.is_busy {
                    self.activity.quiet_at = at.0;
                    self.busy_since = now;
                }
                self.running
                    .insert(thread, Running { since: now, is_long: false, is_unlogged: false });
            }
            Note::Unlogged(thread) => {
                if let Some(running) =
                    self.running.get_mut(&thread).filter(|running| !running.is_unlogged)
                {
                    running.is_unlogged = true;
                    self.activity.unlogged += 1;
                }
            }
            Note::End(thread) => {
                let ended = self.running.remove(&thread);
                self.activity.long_ended += u64::from(ended.is_some_and(|ended| ended.is_long));
            }
            _ => {}
        }
        self.tick(now);
    }

    pub fn tick(&mut self, now: Instant) {
        for running in self.running.values_mut() {
            running.is_long = now.duration_since(running.since) >= LONG_AFTER;
        }
        self.activity.is_busy = self.running.values().any(|running| !running.is_long);
        self.activity.has_long = self.running.values().any(|running| running.is_long);
    }

    pub fn wants_quiet(&self, now: Instant) -> bool {
        self.activity.is_busy && now.duration_since(self.busy_since) >= OVERLAP_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(stored: Activity, now: Instant) -> Tracker {
        let mut tracker = Tracker::new(stored, Lsn(1), now);
        tracker.take(Note::End(0), Lsn(2), now);
        tracker
    }

    #[test]
    fn the_quiet_point_precedes_all_overlapping_statements() {
        let now = Instant::now();
        let mut tracker = started(Activity::default(), now);
        for (note, at) in [(Note::Begin(1), 10), (Note::Begin(2), 20), (Note::End(1), 30)] {
            tracker.take(note, Lsn(at), now);
            assert!(tracker.activity.is_busy && tracker.activity.quiet_at == 10);
        }
        assert!(!tracker.wants_quiet(now) && tracker.wants_quiet(now + OVERLAP_MAX));
        tracker.take(Note::End(2), Lsn(40), now);
        assert!(tracker.activity.is_quiet());
    }

    #[test]
    fn only_a_server_that_started_in_a_long_statement_moves_at_its_end() {
        let now = Instant::now();
        let mut tracker = started(Activity::default(), now);
        let before = tracker.activity;
        tracker.take(Note::Begin(1), Lsn(10), now);
        tracker.tick(now + LONG_AFTER);
        let during = tracker.activity;
        assert!(!during.is_busy && during.obstacle(during).is_none());
        tracker.take(Note::End(1), Lsn(20), now + LONG_AFTER);
        assert!(during.obstacle(tracker.activity).is_some());
        assert_eq!(before.obstacle(tracker.activity), None);
    }

    #[test]
    fn replicas_move_after_a_crash_only_if_it_interrupted_a_statement() {
        let (quiet, now) = (Activity::default(), Instant::now());
        assert_eq!(quiet.obstacle(started(quiet, now).activity), None);
        assert!(
            quiet.obstacle(started(Activity { is_busy: true, ..quiet }, now).activity).is_some()
        );
    }
}
