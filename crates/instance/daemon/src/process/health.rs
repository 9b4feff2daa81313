//! Detects a hung server. Pure: instants are arguments.
//!
//! - D36: a server that neither answers a health check nor flushes its log for three seconds is hung, and its
//!   daemon ends it.

use std::time::{Duration, Instant};

use types::Lsn;

/// A server that does nothing for so long hangs.
const HANGS_AFTER: Duration = Duration::from_secs(3);
/// The most that counts between two looks; they come twenty times a second.
const LOOK_MAX: Duration = Duration::from_millis(200);

/// Watches a server's signs of life. Only time in which this daemon has looked counts: one that stood still with its
/// whole host saw nothing.
#[derive(Clone, Copy, Debug)]
pub struct HangDetector {
    looked: Instant,
    /// For how long a question to it has not been answered; none while there is no question.
    silent: Option<Duration>,
    /// How far it has flushed, and for how long.
    flushed: (Lsn, Duration),
}

impl HangDetector {
    /// Of a server that has just become ready.
    #[must_use]
    pub fn new(now: Instant) -> HangDetector {
        HangDetector { looked: now, silent: None, flushed: (Lsn::ZERO, Duration::ZERO) }
    }

    /// It is asked something.
    pub fn asked(&mut self) {
        self.silent.get_or_insert(Duration::ZERO);
    }

    /// It has answered, if only that it cannot.
    pub fn answered(&mut self) {
        self.silent = None;
    }

    /// It could not answer until now, whatever it was asked.
    pub fn excuse(&mut self, now: Instant) {
        self.looked = now;
        self.silent = self.silent.map(|_| Duration::ZERO);
        self.flushed.1 = Duration::ZERO;
    }

    /// Looks at it, its log being flushed to there now: whether it hangs.
    pub fn hangs(&mut self, flushed: Lsn, now: Instant) -> bool {
        let passed = now.saturating_duration_since(self.looked).min(LOOK_MAX);
        self.looked = now;
        if let Some(silent) = &mut self.silent {
            *silent += passed;
        }
        let since =
            if self.flushed.0 == flushed { self.flushed.1 + passed } else { Duration::ZERO };
        self.flushed = (flushed, since);
        self.silent.is_some_and(|silent| silent >= HANGS_AFTER) && since >= HANGS_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_hangs_when_it_neither_answers_nor_flushes() {
        let mut now = Instant::now();
        let mut detector = HangDetector::new(now);
        let mut hangs = |detector: &mut HangDetector, seconds: u32, flushed: u64| {
            let mut hangs = false;
            for _ in 0..seconds * 10 {
                now += Duration::from_millis(100);
                hangs = detector.hangs(Lsn(flushed), now);
            }
            hangs
        };
        assert!(!hangs(&mut detector, 9, 0), "nobody has asked it anything");
        detector.asked();
        assert!(!hangs(&mut detector, 2, 0));
        detector.asked(); // the first question counts
        assert!(hangs(&mut detector, 1, 0));
        assert!(!hangs(&mut detector, 2, 8), "it is only busy");
        assert!(hangs(&mut detector, 2, 8));
        detector.answered();
        assert!(!hangs(&mut detector, 9, 8));
    }

    #[test]
    fn an_excused_server_has_its_time_again_for_the_same_question() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut detector = HangDetector::new(begun);
        detector.asked();
        let hangs = |detector: &mut HangDetector, from: u64, to: u64| {
            (from..to).step_by(100).any(|ms| detector.hangs(Lsn::ZERO, at(ms)))
        };
        assert!(!hangs(&mut detector, 0, 2_900));
        detector.excuse(at(9_000));
        assert!(!hangs(&mut detector, 9_000, 11_900));
        assert!(hangs(&mut detector, 11_900, 12_200));
    }

    #[test]
    fn a_daemon_that_stood_still_with_its_host_holds_nothing_against_its_server() {
        let begun = Instant::now();
        let mut detector = HangDetector::new(begun);
        detector.asked();
        assert!(!detector.hangs(Lsn::ZERO, begun + Duration::from_secs(60)));
    }
}
