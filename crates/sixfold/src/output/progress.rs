//! Progress lines for work that goes through phases of counted steps.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::say;
use crate::system::signals;

const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Prints each new phase, and the count now and then. It fails once the process was asked to stop.
pub(crate) fn progress() -> impl FnMut(&'static str, u64, u64) -> anyhow::Result<()> {
    let mut last = ("", Instant::now());
    move |phase, done, total| {
        ensure!(signals::requests() == 0, "interrupted");
        if last.0 != phase || last.1.elapsed() >= REPORT_EVERY {
            say(&format!("{phase}: {done} of {total}"));
            last = (phase, Instant::now());
        }
        Ok(())
    }
}
