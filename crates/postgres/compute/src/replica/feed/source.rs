//! What a feed and its sessions share: the volume, and what they have learnt of it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use link::Party;
use pgwal::Version;
use types::{History, Lsn, Timeline};

use crate::replica::log::ReplicaLog;
use crate::replica::view::Whereabouts;

/// What the sessions of a feed share.
pub(super) struct Source {
    pub whereabouts: Arc<Whereabouts>,
    pub party: Party,
    pub log: Arc<ReplicaLog>,
    pub pgdata: PathBuf,
    pub version: Version,
    pub system_id: u64,
    pub segment_size: u32,
    /// Where the prelude ends, if the server has started from one.
    pub started_at: Lsn,
    pub known: Mutex<Known>,
}

/// What the sessions have learnt.
#[derive(Default)]
pub(super) struct Known {
    /// The newest epoch history.
    pub history: History,
    /// The highest durable point, which is final under that history.
    pub durable: Lsn,
    pub heard: Option<Instant>,
    /// The timeline that this instance is opening. The server creates it, and must not be told of it.
    pub own: Option<Timeline>,
    /// The limits in the last `PARAMETER_CHANGE` record that was sent.
    pub least: Vec<(String, u64)>,
    /// Why the server cannot go on.
    pub stuck: Option<String>,
}

impl Source {
    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a durable point with a history under which it is durable.
    pub(super) fn learn(&self, history: &History, durable: Lsn) {
        let mut known = self.known();
        if history.last_epoch() > known.history.last_epoch() {
            known.history = history.clone();
        }
        known.durable = known.durable.max(durable);
        known.heard = Some(Instant::now());
    }
}
