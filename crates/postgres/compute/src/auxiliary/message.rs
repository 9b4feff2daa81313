//! Makes the server write the records that riders ride on, and waits until those are durable.
//!
//! The background worker writes them. One thread carries at a time: what is carried is small or has time.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use postgres::error::SqlState;

use crate::ingest::payload::{LOAD_BYTES, Rider};
use crate::ingest::state::Shared;
use crate::server::process::ServerConfig;

/// Attempts at a server that cannot be talked to, and the pause between them.
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(100);

/// What a server is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mood {
    /// It starts, or replays its log.
    Recovering,
    /// It serves and writes.
    Running,
}

/// See the module's description.
pub struct Carrier {
    shared: Arc<Shared>,
    server: ServerConfig,
    turn: Mutex<()>,
}

impl std::fmt::Debug for Carrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Carrier")
    }
}

impl Carrier {
    /// A carrier to this server's log.
    #[must_use]
    pub fn new(shared: Arc<Shared>, server: ServerConfig) -> Carrier {
        Carrier { shared, server, turn: Mutex::new(()) }
    }

    /// Puts the riders into the volume; returns when they are durable there.
    ///
    /// # Errors
    /// When the server cannot be made to write; some of the riders may then be in the volume.
    pub fn carry(&self, riders: Vec<Rider>) -> anyhow::Result<()> {
        if riders.is_empty() {
            return Ok(());
        }
        let _turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes: usize = riders.iter().map(Rider::bytes).sum();
        // Before any record is asked for: the driver's thread finds them when it routes it.
        let last = self.shared.router_mut().riders.add(riders);
        let mut attempt = 1;
        // Only a flush of ours that began after the last rider had left says that all are durable: they may
        // have left with a carrier whose worker ended before its flush did, or with a user's message that has
        // our prefix.
        loop {
            let written = self.server.worker().emit(bytes / LOAD_BYTES + 1);
            let carried = written.and_then(|()| {
                let left = self.shared.router().riders.has_left(last);
                // Carriers that take nothing along are in the log of a server that has come after ours.
                ensure!(left, "PostgreSQL has been replaced by another server process");
                Ok(())
            });
            let Err(error) = carried else { return Ok(()) };
            if attempt == ATTEMPTS {
                self.shared.router_mut().riders.withdraw();
                return Err(error);
            }
            tracing::debug!(
                error = format!("{error:#}"),
                "auxiliary payloads are not durable yet; retrying"
            );
            attempt += 1;
            std::thread::sleep(PAUSE);
        }
    }

    /// Whether the server runs or is in recovery, when it takes no connections or writes nothing.
    ///
    /// # Errors
    /// When that cannot be found out within `patience`.
    pub fn mood(&self, patience: Duration) -> anyhow::Result<Mood> {
        let begun = Instant::now();
        loop {
            let error = match self.server.worker().status() {
                Ok(status) if status.in_recovery => return Ok(Mood::Recovering),
                Ok(_) => return Ok(Mood::Running),
                Err(error) => error,
            };
            // After a backend's crash the worker starts only once replay is done. Until then the postmaster
            // refuses every connection before it looks at roles or databases.
            let refused = self.server.connect().err();
            if refused.is_some_and(|error| error.code() == Some(&SqlState::CANNOT_CONNECT_NOW)) {
                // It says so when it stops, too, and did so in its lock file before.
                let stopping = self.server.says().is_some_and(|status| status == "stopping");
                ensure!(!stopping, "PostgreSQL is stopping");
                return Ok(Mood::Recovering);
            }
            if begun.elapsed() > patience {
                return Err(error);
            }
            std::thread::sleep(PAUSE);
        }
    }
}
