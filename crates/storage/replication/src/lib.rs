//! Replicates a volume's log from one region's storage to another's, for any engine.
//!
//! One storage node of the primary region reads the durable log from its peers and serves it; one node of each
//! secondary region appends it to a volume of its own, as an ordinary writer. `README.md` has the rules.
//!
//! Reading order: [`message`] (the stream's format), `stream` (compression and TLS), [`source`], [`follower`],
//! [`agent`] (which of them a node runs).

pub mod agent;
pub mod follower;
pub mod message;
pub mod source;
mod stream;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Every change under these locks is complete or harmless, so a poisoned one is usable.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a thread that is never joined: it may be waiting for another region when its work ends. A panic in it
/// has the agent begin all its tasks again.
fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let thread = telemetry::jobs::REPLICATION.spawn(name, work);
    anyhow::Context::with_context(thread, || format!("cannot start the {name} thread"))
}
