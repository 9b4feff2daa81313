//! When a block may leave a replica's cache.
//!
//! - D30: rule R4 with the replay in the place of the log: storage must give back, as of the position from
//!   which the block would be read again, everything that the local copy shows. A record being replayed
//!   may have changed it already, without moving its LSN; so the replay must first have passed every
//!   record that was under way when the block was written.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use postgres::Client;
use seam::SharedBoard;
use types::Lsn;

use crate::cache::Log;
use crate::server::health::Vitals;
use crate::server::process::ServerConfig;

/// Whether the process that replays is kept from it by a reader: by its snapshot, its lock or its page.
const WAITS_FOR_READERS: &str = "backend_type = 'startup' and (wait_event_type in ('Lock', 'BufferPin') \
     or wait_event like 'RecoveryConflict%')";

/// See the module's description.
pub struct ReplicaLog {
    board: SharedBoard,
    server: ServerConfig,
    session: Mutex<Option<Client>>,
    vitals: Mutex<Vitals>,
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
        let vitals = Mutex::new(Vitals::new(Instant::now()));
        ReplicaLog { board, server, session: Mutex::new(None), vitals, floor }
    }

    fn vitals(&self) -> MutexGuard<'_, Vitals> {
        self.vitals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks at the server: whether it hangs (rule D36).
    pub fn hangs(&self) -> bool {
        self.vitals().hangs(Lsn(self.board.replayed()), Instant::now())
    }

    /// How far the server has replayed; where it was last known to be when it does not answer.
    pub fn replayed(&self) -> Lsn {
        let told = self.ask(|client| {
            client.query_one("select pg_last_wal_replay_lsn()::text", &[])?.try_get::<_, String>(0)
        });
        if let Some(replayed) = told.and_then(|text| text.parse::<Lsn>().ok()) {
            self.board.note_replayed(replayed.0);
        }
        Lsn(self.board.replayed())
    }

    /// Has a replay that was paused go on, and readers give way to one that waits for them: their statements, or
    /// `by_force` the sessions that are in a transaction.
    pub fn clear_the_way(&self, by_force: bool) {
        let (end, whose) = match by_force {
            false => ("pg_cancel_backend", "state = 'active'"),
            true => ("pg_terminate_backend", "xact_start is not null"),
        };
        let ended = self.ask(|client| {
            client.batch_execute("select pg_wal_replay_resume()")?;
            let readers = format!(
                "select {end}(pid) from pg_stat_activity
                 where backend_type = 'client backend' and {whose} and pid <> pg_backend_pid()
                   and exists (select from pg_stat_activity where {WAITS_FOR_READERS})"
            );
            client.query(&readers, &[]).map(|rows| rows.len())
        });
        if let Some(ended) = ended.filter(|ended| *ended > 0) {
            tracing::warn!(ended, by_force, "readers were in the way of the replay");
        }
    }

    /// Asks the server something; nothing when it does not answer.
    fn ask<T>(
        &self,
        question: impl FnOnce(&mut Client) -> Result<T, postgres::Error>,
    ) -> Option<T> {
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        if session.is_none() && self.server.says().is_none_or(|status| status != "ready") {
            return None;
        }
        self.vitals().asked();
        if session.is_none() {
            *session = self.server.connect().ok();
        }
        let answer = session.as_mut().map(question);
        self.vitals().answered();
        let answer = answer?;
        if let Err(error) = &answer {
            tracing::debug!(%error, "the server does not answer");
            *session = None;
        }
        answer.ok()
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

    fn letting_go(&self) {
        self.floor.fetch_max(self.board.replayed(), SeqCst);
    }

    fn running(&self) -> (Lsn, Lsn) {
        (Lsn(self.board.replayed()), Lsn::MAX)
    }
}
