//! Progress lines for work that goes through phases of counted steps, and for waits.

use std::time::{Duration, Instant};

use anyhow::ensure;
pub(crate) use system::progress;

use super::say;

const WAIT_REPORT_EVERY: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Polls until `pending` returns `None`, and prints now and then what it returns instead. A control plane that is
/// electing a leader is waited for too; any other error ends the wait.
pub(crate) fn wait_for(
    limit: Duration,
    mut pending: impl FnMut() -> anyhow::Result<Option<String>>,
) -> anyhow::Result<()> {
    let (begun, mut reported) = (Instant::now(), Instant::now());
    loop {
        let reason = match pending() {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(error) if error.downcast_ref().is_some_and(registry::Error::is_temporary) => {
                format!("{error:#}")
            }
            Err(error) => return Err(error),
        };
        ensure!(begun.elapsed() < limit, "timed out after {} s: {reason}", limit.as_secs());
        if reported.elapsed() >= WAIT_REPORT_EVERY {
            say(&format!("waiting: {reason}"));
            reported = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}
