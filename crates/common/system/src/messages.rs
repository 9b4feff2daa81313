//! Progress and warnings on standard error.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::signals;

const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Writes a line to standard error. A closed pipe or a full disk there must not stop the command.
pub fn say(line: &str) {
    writeln!(std::io::stderr(), "{line}").unwrap_or_default();
}

/// Prints each new phase, and the count now and then. It fails once the process was asked to stop.
pub fn progress() -> impl FnMut(&'static str, u64, u64) -> anyhow::Result<()> {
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
