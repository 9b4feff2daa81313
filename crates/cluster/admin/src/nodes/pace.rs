//! How often a wait for the nodes looks and reports.

use std::time::Duration;

/// Between two polls while waiting for the nodes.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(200);
/// Between two progress lines.
pub(super) const REPORT_EVERY: Duration = Duration::from_secs(2);
