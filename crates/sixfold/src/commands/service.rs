//! What the long-running commands (`node`, `compute`, `control`, `router`) do alike.

use std::time::Duration;

use crate::cli::{FileArg, Supervised};
use system::signals;

/// Storage and control outlive a killed supervisor by this much, so that the instance can stop.
pub(super) const STORAGE_GRACE: Duration = Duration::from_secs(20);
/// How long a clean shutdown may take once the supervisor is gone.
const SHUTDOWN_MAX: Duration = Duration::from_secs(15);

/// Starts logging, and makes a panic end the process.
pub(super) fn begin(role: &str, name: &str, file: &FileArg) -> anyhow::Result<()> {
    telemetry::init_logging(role, name)?;
    telemetry::stop_on_panic();
    if let Some(file) = &file.config {
        tracing::info!(file = %file.display(), "loaded configuration file");
        installation::host::use_settings_beside(file);
    }
    Ok(())
}

/// Stops this process `grace` after its supervisor, if it has one.
pub(super) fn follow(supervised: &Supervised, grace: Duration) -> anyhow::Result<()> {
    supervised.supervisor.map_or(Ok(()), |pid| signals::follow(pid, grace, SHUTDOWN_MAX))
}
