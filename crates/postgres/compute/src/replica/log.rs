//! When a block may leave a replica's cache.
//!
//! - D30: rule R4 with the replay in the place of the log: storage must give back, as of the position from
//!   which the block would be read again, everything that the local copy shows. A record being replayed
//!   may have changed it already, without moving its LSN; so the replay must first have passed every
//!   record that was under way when the block was written. While it stands still, storage's page must have
//!   that change instead.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use daemon::HangDetector;
use seam::SharedBoard;
use types::Lsn;

use crate::cache::Log;
use crate::server::process::ServerConfig;
use crate::server::worker::Worker;

/// See the module's description.
pub struct ReplicaLog {
    board: SharedBoard,
    server: ServerConfig,
    vitals: Mutex<HangDetector>,
    /// No block is read as of an earlier position.
    floor: Arc<AtomicU64>,
}

impl std::fmt::Debug for ReplicaLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReplicaLog")
    }
}

impl ReplicaLog {
    /// Asks this server how far it has replayed.
    #[must_use]
    pub fn new(board: SharedBoard, server: ServerConfig, floor: Arc<AtomicU64>) -> ReplicaLog {
        let vitals = Mutex::new(HangDetector::new(Instant::now()));
        ReplicaLog { board, server, vitals, floor }
    }

    fn vitals(&self) -> MutexGuard<'_, HangDetector> {
        self.vitals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks at the server: whether it hangs (rule D36).
    pub fn hangs(&self) -> bool {
        self.vitals().hangs(Lsn(self.board.replayed()), Instant::now())
    }

    /// How far the server has replayed; where it was last known to be when it does not answer.
    pub fn replayed(&self) -> Lsn {
        if let Some(status) = self.ask(Worker::status) {
            self.board.note_replayed(status.replayed);
        }
        Lsn(self.board.replayed())
    }

    /// Has a replay that was paused go on, and readers give way to one that waits for them: their statements, or
    /// `by_force` the sessions that are in a transaction.
    pub fn clear_the_way(&self, by_force: bool) {
        crate::functions::replica_failure::end();
        let ended = self.ask(|worker| worker.unblock_replay(by_force));
        if let Some(ended) = ended.filter(|ended| *ended > 0) {
            tracing::warn!(ended, by_force, "cancelled queries that blocked WAL replay");
        }
    }

    /// Asks the server something; nothing when it does not answer.
    fn ask<T>(&self, question: impl FnOnce(&Worker) -> anyhow::Result<T>) -> Option<T> {
        if self.server.says().is_none_or(|status| status != "ready") {
            return None;
        }
        self.vitals().asked();
        let answer = question(&self.server.worker());
        self.vitals().answered();
        answer.inspect_err(|error| tracing::debug!(%error, "no status from PostgreSQL")).ok()
    }
}

impl Log for ReplicaLog {
    fn durable(&self) -> Lsn {
        self.replayed()
    }

    fn insert_position(&self) -> anyhow::Result<Lsn> {
        Ok(Lsn(self.board.under_way()))
    }

    fn is_vacuuming(&self) -> anyhow::Result<bool> {
        Ok(false)
    }

    /// Nothing is inserted here that would have to be flushed.
    fn hurry(&self) -> anyhow::Result<()> {
        Ok(())
    }

    fn may_stall(&self) -> bool {
        true
    }

    fn letting_go(&self) {
        self.floor.fetch_max(self.board.replayed(), SeqCst);
    }

    fn running(&self) -> (Lsn, Lsn) {
        (Lsn(self.board.replayed()), Lsn::MAX)
    }
}
