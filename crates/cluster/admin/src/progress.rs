//! How an operation reports progress and learns that it is cancelled, and polling built on that.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use runtime::Age as _;

const STEP_REPORT_EVERY: Duration = Duration::from_secs(2);
const WAIT_REPORT_EVERY: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Begins each line of an import that has its copy and waits for the cutover.
pub(crate) const FOLLOWING: &str = "following the source: ";

/// The caller's side of a long operation.
pub trait Progress: Sync {
    /// Takes a progress line or a warning.
    fn say(&self, line: &str);

    /// Takes a warning that the owner of the data must see, even if nobody follows the progress.
    fn warn(&self, warning: &str) {
        self.say(&format!("warning: {warning}"));
    }

    /// Whether the operation should clean up and fail.
    fn is_cancelled(&self) -> bool {
        false
    }
}

/// A command's progress: lines go to standard error, and SIGINT or SIGTERM cancels.
#[derive(Clone, Copy, Debug)]
pub struct Terminal;

impl Progress for Terminal {
    fn say(&self, line: &str) {
        system::say(&crate::limited::adapted(line));
    }

    fn is_cancelled(&self) -> bool {
        system::signals::requests() > 0
    }
}

/// A server's progress: lines go to the log, and only an operation's record cancels it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Log;

impl Progress for Log {
    fn say(&self, line: &str) {
        tracing::info!("{line}");
    }
}

/// Names each phase of counted steps once, and reports its count now and then if that has changed. It fails once cancelled.
pub(crate) fn steps(
    progress: &dyn Progress,
) -> impl FnMut(&'static str, u64, u64) -> anyhow::Result<()> {
    let mut named = BTreeSet::new();
    let (mut told, mut told_at) = (("", 0), runtime::now());
    move |phase, done, total| {
        ensure!(!progress.is_cancelled(), "interrupted");
        let has_advanced = done > 0 && told != (phase, done);
        if named.insert(phase) || (has_advanced && told_at.age() >= STEP_REPORT_EVERY) {
            // A short phase has no second line, and "0 of 6" would look like its result.
            progress.say(&match done {
                0 => phase.to_owned(),
                _ => format!("{phase}: {done} of {total}"),
            });
            (told, told_at) = ((phase, done), runtime::now());
        }
        Ok(())
    }
}

/// Polls until `pending` returns `None`, and reports now and then what it returns instead. A control plane that is
/// electing a leader is waited for too; any other error ends the wait. Cancellation does not, since a service that
/// is shutting down waits with it.
pub fn wait_for(
    limit: Duration,
    progress: &dyn Progress,
    mut pending: impl FnMut() -> anyhow::Result<Option<String>>,
) -> anyhow::Result<()> {
    let (begun, mut reported) = (runtime::now(), runtime::now());
    loop {
        let reason = match pending() {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(error) if error.downcast_ref().is_some_and(registry::Error::is_temporary) => {
                format!("{error:#}")
            }
            Err(error) => return Err(error),
        };
        ensure!(begun.age() < limit, "timed out after {} s: {reason}", limit.as_secs());
        if reported.age() >= WAIT_REPORT_EVERY {
            progress.say(&format!("waiting: {reason}"));
            reported = runtime::now();
        }
        runtime::sleep(POLL_EVERY);
    }
}
