//! Progress lines for waits.

use std::time::Duration;

/// [`admin::wait_for`] on the terminal.
pub(crate) fn wait_for(
    limit: Duration,
    pending: impl FnMut() -> anyhow::Result<Option<String>>,
) -> anyhow::Result<()> {
    admin::wait_for(limit, &admin::Terminal, pending)
}
