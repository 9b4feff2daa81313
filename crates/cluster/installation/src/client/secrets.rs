//! The routes for a host's backup settings and master key.

/// GET reads them. POST stores those in the body, and answers with the services that wait for a restart.
pub(crate) const SECRETS: &str = "/host/secrets";
/// Says that those services have been restarted.
pub(crate) const RESTARTED: &str = "/host/secrets/restarted";
/// Runs a `Task`.
pub(crate) const TASK: &str = "/host/secrets/task";
/// Wraps the backup's data keys with this host's master keys.
pub(crate) const REWRAP: &str = "/host/secrets/rewrap";
