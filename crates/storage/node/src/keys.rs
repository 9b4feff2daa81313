//! Follows the master keys while the node runs, so that a rotation needs no restart.
//!
//! A source that fails or gives a wrong key changes nothing: the node goes on with the keys that it has.

use std::thread;
use std::time::{Duration, Instant};

use encryption::KeySource;
use segstore::StoreError;

use crate::shared::Shared;
use crate::shared::key_status::report;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops, or its disk fails.
pub(crate) fn run(shared: &Shared, source: &KeySource) -> Result<(), StoreError> {
    let (mut loaded, mut last_problem) = (Instant::now(), None);
    tracing::info!(master_keys = ?shared.encryption.get().master_keys, "data is encrypted at rest");
    loop {
        thread::park_timeout(INTERVAL);
        if shared.stopping() {
            return Ok(());
        }
        let mut outcome = shared.store.maintain_keys();
        if loaded.elapsed() >= source.reload_interval() {
            loaded = Instant::now();
            let masters = source.load().map_err(|error| StoreError::Invalid(error.to_string()));
            if shared.stopping() {
                return Ok(());
            }
            outcome =
                outcome.and(masters.and_then(|masters| shared.store.set_master_keys(&masters)));
        }
        let problem = match outcome {
            Err(error @ StoreError::Poisoned(_)) => return Err(error),
            outcome => outcome.err().map(|error| error.to_string()),
        };
        if let Some(error) = problem.as_ref().filter(|_| problem != last_problem) {
            tracing::error!(error, "cannot update the keys; going on with those in use");
        }
        last_problem = problem;
        let now = report(&shared.store);
        if now.master_keys != shared.encryption.get().master_keys {
            tracing::info!(master_keys = ?now.master_keys, "volume keys rewrapped");
        }
        shared.encryption.set(now);
    }
}
