//! How long a request to S3 may be silent, and when it is repeated (rule B36). Pure.

use std::time::Duration;

use super::errors::Cause;

/// The first try may be silent for this long, and a little longer for each MiB that it sends.
const SILENCE_MIN: Duration = Duration::from_secs(2);
const SILENCE_PER_MIB: Duration = Duration::from_millis(250);
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A try gets this many times as long as one that timed out, or as the store's slow answers take.
const SILENCE_FACTOR: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const TRIES_MIN: u32 = 3;
/// No further try begins after this long: if the store has never answered and cannot be connected to, so that its
/// address is probably wrong; usually, since the caller reports the failure and tries again; and for a patient caller.
const UNKNOWN_STORE_FOR: Duration = Duration::from_secs(2);
const USUALLY_FOR: Duration = Duration::from_secs(10);
pub(super) const PATIENTLY_FOR: Duration = Duration::from_secs(300);

/// What one store's requests have in common.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    pub is_patient: bool,
    /// The longest that a recent answer took; `None` before the first.
    slow_answer: Option<Duration>,
}

/// The tries of one request.
pub(super) struct Tries {
    pace: Pace,
    failed: u32,
    /// How long the next may send and receive nothing.
    pub silence: Duration,
}

impl Pace {
    pub fn note_answer(&mut self, took: Duration) {
        self.slow_answer = Some(took.max(self.slow_answer.unwrap_or_default() * 7 / 8));
    }

    /// For a request with a body of this size.
    pub fn tries(self, bytes: usize) -> Tries {
        let least = SILENCE_MIN + SILENCE_PER_MIB.mul_f64(bytes as f64 / f64::from(1 << 20));
        let usual = self.slow_answer.unwrap_or_default() * SILENCE_FACTOR;
        Tries { pace: self, failed: 0, silence: least.max(usual).min(SILENCE_MAX) }
    }
}

impl Tries {
    /// The longest pause before the next try, `elapsed` after the first began; `None` if there is to be none.
    pub fn after(&mut self, cause: &Cause, elapsed: Duration) -> Option<Duration> {
        let limit = match (cause, self.pace) {
            (_, Pace { is_patient: true, .. }) => PATIENTLY_FOR,
            (Cause::Network(_), Pace { slow_answer: None, .. }) => UNKNOWN_STORE_FOR,
            _ => USUALLY_FOR,
        };
        let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.failed)).min(PAUSE_MAX);
        self.failed += 1;
        if matches!(cause, Cause::TimedOut) {
            self.silence = (self.silence * SILENCE_FACTOR).min(SILENCE_MAX);
        }
        (cause.may_pass() && (self.failed < TRIES_MIN || elapsed < limit)).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::super::refusal::Refusal;
    use super::*;

    /// Seconds until a request that always fails this way is given up.
    fn lasts(pace: Pace, cause: &Cause) -> u64 {
        let (mut tries, mut elapsed) = (pace.tries(0), Duration::ZERO);
        loop {
            if matches!(cause, Cause::TimedOut) {
                elapsed += tries.silence;
            }
            let Some(pause) = tries.after(cause, elapsed) else { return elapsed.as_secs() };
            elapsed += pause;
        }
    }

    #[test]
    fn only_what_may_pass_is_repeated_and_patience_lasts_minutes() {
        let refused = |status| Cause::Refused(Refusal::parse(status, None, b""));
        let causes = [refused(503), Cause::TimedOut, Cause::Network(String::new()), refused(403)];
        let mut pace = Pace::default();
        assert_eq!(causes.each_ref().map(|cause| lasts(pace, cause)), [10, 26, 2, 0]);
        pace.note_answer(Duration::from_millis(30));
        assert_eq!(causes.each_ref().map(|cause| lasts(pace, cause)), [10, 26, 10, 0]);
        pace.is_patient = true;
        assert_eq!(causes.each_ref().map(|cause| lasts(pace, cause) / 60), [5, 5, 5, 0]);
    }

    #[test]
    fn a_hung_request_costs_seconds_and_a_slow_store_gets_longer_while_it_is_slow() {
        let mut pace = Pace::default();
        assert_eq!(pace.tries(4 << 20).silence, Duration::from_secs(3));
        pace.note_answer(Duration::from_secs(5));
        assert_eq!(pace.tries(0).silence, Duration::from_secs(15));
        (0..20).for_each(|_| pace.note_answer(Duration::from_millis(30)));
        assert_eq!(pace.tries(0).silence, SILENCE_MIN);
    }
}
