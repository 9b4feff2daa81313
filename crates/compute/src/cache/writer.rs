//! What the cache knows of a writer's volume and log, from the driver's shared view and from
//! PostgreSQL itself.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context as _;
use pgwal::keys::{Fork, Rel};
use types::{GroupId, Lsn, VolumeId};
use volume::VolumeState;

use crate::cache::source::{FetchError, Log};
use crate::cache::storage::{Route, VolumeView};
use crate::ingest::state::Shared;
use crate::server::process::ServerConfig;

impl VolumeView for Shared {
    fn volume(&self) -> VolumeId {
        VolumeState::volume(self)
    }

    fn group_of(&self, rel: Rel, fork: Fork, block: u32) -> Result<Option<GroupId>, FetchError> {
        Ok(self.router().catalog.group_of(rel, fork, block))
    }

    fn route(&self, group: GroupId) -> Route {
        VolumeState::route(self, group)
    }
}

/// A writer's log, as eviction sees it.
pub struct WriterLog {
    shared: Arc<Shared>,
    server: ServerConfig,
    session: Mutex<Option<postgres::Client>>,
}

impl std::fmt::Debug for WriterLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriterLog").field("shared", &self.shared).finish_non_exhaustive()
    }
}

impl WriterLog {
    /// Asks this server where it inserts; connects when first needed, and again after failures.
    #[must_use]
    pub fn new(shared: Arc<Shared>, server: ServerConfig) -> WriterLog {
        WriterLog { shared, server, session: Mutex::new(None) }
    }
}

impl WriterLog {
    /// Runs a query whose one result is text.
    fn ask(&self, query: &str) -> anyhow::Result<String> {
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        if session.is_none() {
            *session = Some(self.server.connect().context("cannot connect to PostgreSQL")?);
        }
        let Some(client) = session.as_mut() else { anyhow::bail!("not connected to PostgreSQL") };
        let row = client.query_one(query, &[]);
        if row.is_err() {
            *session = None;
        }
        Ok(row?.try_get(0)?)
    }
}

impl Log for WriterLog {
    fn durable(&self) -> Lsn {
        self.shared.vdl().end
    }

    fn insert_position(&self) -> anyhow::Result<Lsn> {
        let inserted = self
            .ask("select pg_current_wal_insert_lsn()::text")
            .context("cannot ask PostgreSQL where it inserts")?;
        Ok(inserted.parse()?)
    }

    fn is_vacuuming(&self) -> anyhow::Result<bool> {
        // The lock of everything that removes entries from indexes. Its progress may not be reported.
        let query = "select exists (select from pg_locks where granted \
                     and mode = 'ShareUpdateExclusiveLock')::text";
        let found = self.ask(query).context("cannot ask PostgreSQL whether it vacuums")?;
        Ok(found != "false")
    }

    fn hurry(&self) -> anyhow::Result<()> {
        // A transaction's message: its commit flushes everything before it.
        self.ask("select pg_logical_emit_message(true, 'sixfold', '')::text")
            .map(drop)
            .context("cannot make PostgreSQL flush its log")
    }

    fn running(&self) -> (Lsn, Lsn) {
        self.shared.running()
    }
}
