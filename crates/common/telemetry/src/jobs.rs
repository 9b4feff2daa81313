//! Jobs that a process can do without for a while. A panic in one stops only that work, which is retried after a pause
//! (rule T260). Any other panic ends the process.
//!
//! A thread works for a job only inside [`Job::contain`], so code that nobody has thought about counts as essential.

use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The pause after a panic doubles between these.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// After so long without a panic it is the shortest again.
const CALM_AFTER: Duration = Duration::from_secs(600);
const MESSAGE_CHARS_MAX: usize = 300;

/// Archiving, compaction of backups, and the downloads of lazy restores.
pub static BACKUP: Job = Job::new("backup");
/// Sending the log to other regions, and receiving it.
pub static REPLICATION: Job = Job::new("replication");
/// Collecting and serving metrics.
pub static METRICS: Job = Job::new("metrics");
/// The name server.
pub static DNS: Job = Job::new("dns");
pub(crate) static ALL: [&Job; 4] = [&BACKUP, &REPLICATION, &METRICS, &DNS];

thread_local! {
    static CURRENT: Cell<Option<&'static Job>> = const { Cell::new(None) };
}

/// One kind of work, and its panics in this process.
#[derive(Debug)]
pub struct Job {
    name: &'static str,
    history: Mutex<History>,
}

#[derive(Debug)]
struct History {
    panics: u64,
    last: Option<Stop>,
}

/// A panic that began a pause.
#[derive(Debug)]
struct Stop {
    at: Instant,
    pause: Duration,
    message: String,
}

/// Work has ended in a panic.
#[derive(Debug)]
pub struct Panicked(String);

/// A job that has panicked, in the answer to `GET /jobs`. Fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The job's name.
    pub kind: String,
    /// Since the process started.
    pub panics: u64,
    /// When it was last stopped.
    pub seconds_ago: u64,
    /// Why, and where in the source.
    pub message: String,
}

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stopped by an internal error, and retried after a pause: {}", self.0)
    }
}

impl std::error::Error for Panicked {}

impl History {
    /// Returns the pause if it begins one. Threads that panic together lengthen it once.
    fn note(&mut self, now: Instant, message: &str) -> Option<Duration> {
        self.panics += 1;
        let pause = match &self.last {
            Some(last) if now < last.at + last.pause => return None,
            Some(last) if now < last.at + CALM_AFTER => PAUSE_MAX.min(2 * last.pause),
            _ => PAUSE_MIN,
        };
        self.last = Some(Stop { at: now, pause, message: one_line(message) });
        Some(pause)
    }
}

fn one_line(message: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    message.chars().take(MESSAGE_CHARS_MAX).map(printable).collect()
}

impl Job {
    const fn new(name: &'static str) -> Job {
        Job { name, history: Mutex::new(History { panics: 0, last: None }) }
    }

    /// Does some of the job's work. After a panic the caller must discard what `work` was changing.
    ///
    /// # Errors
    /// When it panics.
    pub fn contain<T>(&'static self, work: impl FnOnce() -> T) -> Result<T, Panicked> {
        catch_unwind(AssertUnwindSafe(|| working_for(Some(self), work))).map_err(|payload| {
            let text = payload.downcast_ref::<String>().map(String::as_str);
            Panicked(one_line(text.or(payload.downcast_ref().copied()).unwrap_or("a panic")))
        })
    }

    /// The same for work that can also fail.
    ///
    /// # Errors
    /// Its own, or [`Panicked`].
    pub fn attempt<T>(
        &'static self,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.contain(work)?
    }

    /// Begins `work` again after each panic and its pause, until it returns.
    pub fn repeat(&'static self, mut work: impl FnMut()) {
        while self.contain(&mut work).is_err() {
            self.back_off();
        }
    }

    /// Starts a thread that works for this job, and is not joined.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn spawn(
        &'static self,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        self.spawn_boxed(name, Box::new(work))
    }

    fn spawn_boxed(
        &'static self,
        name: &str,
        work: Box<dyn FnOnce() + Send>,
    ) -> std::io::Result<()> {
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || drop(self.contain(work))).map(drop)
    }

    /// Gives the calling thread to this job for good. For a runtime's threads, which catch their tasks' panics themselves.
    pub fn adopt_thread(&'static self) {
        CURRENT.set(Some(self));
    }

    /// What is left of the pause after the last panic.
    #[must_use]
    pub fn pause(&self) -> Duration {
        let left = |last: &Stop| last.pause.saturating_sub(last.at.elapsed());
        self.history().last.as_ref().map_or(Duration::ZERO, left)
    }

    /// Sleeps after a panic.
    pub fn back_off(&self) {
        std::thread::sleep(self.pause().max(PAUSE_MIN));
    }

    /// How often it has panicked in this process. Only [`crate::stop_on_panic`] makes a process count.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.history().panics
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// Logs one panic for each pause, so that a client who can cause them cannot fill the log.
    pub(crate) fn note_panic(&self, message: &str) {
        let pause = self.history().note(Instant::now(), message);
        if let Some(pause) = pause {
            tracing::error!(
                job = self.name,
                panic = message,
                "an internal error has stopped a job; it is retried in {} s",
                pause.as_secs()
            );
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The job that this thread works for now.
pub(crate) fn current() -> Option<&'static Job> {
    CURRENT.get()
}

fn working_for<T>(job: Option<&'static Job>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<&'static Job>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _restore = Restore(CURRENT.replace(job));
    work()
}

/// A panic in `work` ends the process, also on a job's thread. For calls that take the locks of essential state.
pub fn essential<T>(work: impl FnOnce() -> T) -> T {
    working_for(None, work)
}

/// Has another thread do `work` for the calling thread's job, if it has one. The caller must join that thread.
pub fn inherit<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let job = current();
    move || working_for(job, work)
}

/// The jobs that have panicked in this process.
pub(crate) fn reports() -> Vec<Report> {
    let report = |job: &&Job| {
        let History { panics, last } = &*job.history();
        last.as_ref().map(|last| Report {
            kind: job.name.to_owned(),
            panics: *panics,
            seconds_ago: last.at.elapsed().as_secs(),
            message: last.message.clone(),
        })
    };
    ALL.iter().filter_map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_minute_and_is_short_again_after_a_calm_time() {
        let (mut history, mut now) = (History { panics: 0, last: None }, Instant::now());
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(history.note(now, "first"), Some(Duration::from_secs(seconds)));
            assert_eq!(history.note(now + PAUSE_MIN / 2, "another thread's"), None);
            now += Duration::from_secs(seconds);
        }
        assert_eq!(history.note(now + CALM_AFTER, "a\nb"), Some(PAUSE_MIN));
        assert_eq!((history.panics, history.last.expect("noted").message), (17, "a b".to_owned()));
    }

    #[test]
    fn a_thread_works_for_a_job_only_inside_it_and_outside_essential_calls() {
        let name = || current().map(Job::name);
        let outcome = DNS.contain(|| {
            assert_eq!((name(), essential(name), name()), (Some("dns"), None, Some("dns")));
            assert_eq!(std::thread::spawn(inherit(name)).join().ok(), Some(Some("dns")));
            assert_eq!(std::thread::spawn(name).join().ok(), Some(None));
            panic!("the end");
        });
        assert!(outcome.is_err_and(|panic| panic.to_string().ends_with(": the end")));
        assert_eq!(name(), None);
    }
}
