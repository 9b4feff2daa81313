//! Scheduled events and replication from outside in a copy: which there are, and how they are started (rule M10).
//!
//! `CALL mysql.sixfold_activate()` talks to the daemon through two user locks with secret names. That writes nothing
//! to the binary log, where it could upset the positions of an outside primary.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use daemon::activation::{Identity, Stamp, Workers};

use super::retention::run_unlogged;
use super::state::WriterState;
use crate::catalog::lock;
use crate::create::random;
use crate::dialect::Dialect;
use crate::server::Reconnecting;
use crate::ship::Shipper;

const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long a question about events waits for a server that is starting.
const UP_WITHIN: Duration = Duration::from_secs(30);

/// Decides whether the volume is an inactive copy, and appends its stamp if that has changed.
pub fn restamp(state: &WriterState<'_>, shipper: &mut Shipper) -> anyhow::Result<Stamp> {
    let host = state.host;
    let identity = Identity::of_writer(&host.control, state.volume.volume(), &host.config.volume)?;
    let manifest =
        lock(&state.storage.catalog).manifest.clone().context("the volume holds no database")?;
    let stamp = Stamp::decide(manifest.stamp.as_ref(), manifest.is_new_copy, identity);
    if manifest.is_new_copy || manifest.stamp.as_ref() != Some(&stamp) {
        shipper.append(|translator, catalog| translator.stamp(catalog, stamp.clone()))?;
    }
    Ok(stamp)
}

/// Creates the procedure, or drops it if there is no definition.
pub fn define(
    session: &mut Reconnecting,
    dialect: &Dialect,
    definition: Option<&str>,
) -> Result<(), mywire::Error> {
    let statements = match definition {
        Some(definition) => (dialect.sql.replace_procedure)("mysql.sixfold_activate", definition),
        None if session.query(dialect.sql.has_activation)?.value().is_some() => {
            vec!["DROP PROCEDURE mysql.sixfold_activate".to_owned()]
        }
        None => return Ok(()),
    };
    run_unlogged(session, dialect, &statements)
}

/// Removes the replication that has filled an imported volume, and with it the source's password. Such a volume begins
/// as a copy that is not active.
pub fn forget_import(session: &mut Reconnecting, dialect: &Dialect) -> Result<(), mywire::Error> {
    const NO_SUCH_CHANNEL: u16 = 3074;
    match dialect.sql.forget_import.map(|statement| session.query(statement)) {
        Some(Err(error)) if error.code() != Some(NO_SUCH_CHANNEL) => Err(error),
        _ => Ok(()),
    }
}

pub struct ServerWorkers<'a> {
    state: &'a WriterState<'a>,
    session: Reconnecting,
    /// The start of the locks' names; `None` in a volume that was active from the start, which has no procedure.
    secret: Option<String>,
    is_released: bool,
}

impl<'a> ServerWorkers<'a> {
    pub fn new(state: &'a WriterState<'a>, stamp: &Stamp) -> anyhow::Result<ServerWorkers<'a>> {
        let secret = format!("sixfold-{:032x}", u128::from_le_bytes(random()?));
        let session = Reconnecting::new(&state.host.config.dir, None);
        Ok(ServerWorkers {
            state,
            session,
            secret: (!stamp.is_active()).then_some(secret),
            is_released: false,
        })
    }

    /// The procedure's definition after its name. The daemon's locks have no visible owner, so it tries to take the second. Its
    /// `SET GLOBAL` changes nothing, and needs the caller to have `SUPER`.
    pub fn procedure(&self) -> Option<String> {
        let secret = self.secret.as_ref()?;
        Some(format!(
            "() SQL SECURITY INVOKER \
             BEGIN DECLARE polls INT DEFAULT 0; \
             SET GLOBAL max_error_count = @@GLOBAL.max_error_count; \
             DO GET_LOCK('{secret}-asked', 0); \
             WHILE polls < 300 AND GET_LOCK('{secret}-done', 0.3) DO \
             DO RELEASE_LOCK('{secret}-done'), SLEEP(0.1); SET polls = polls + 1; END WHILE; \
             DO RELEASE_LOCK('{secret}-asked'); \
             IF polls = 300 THEN SIGNAL SQLSTATE '45000' \
             SET MESSAGE_TEXT = 'the copy was not activated; call this on the writer, or see its log'; END IF; END"
        ))
    }

    fn dialect(&self) -> &'static Dialect {
        self.state.host.programs.dialect()
    }

    /// The names of the connections to other primaries; the default one has an empty name.
    fn sources(&mut self) -> anyhow::Result<Vec<String>> {
        let rows = self.session.query(self.dialect().sql.sources)?.rows;
        Ok(rows
            .into_iter()
            .map(|row| row.into_iter().next().flatten().unwrap_or_default())
            .collect())
    }
}

impl Workers for ServerWorkers<'_> {
    fn is_up(&mut self) -> bool {
        self.session.query("DO 0").is_ok()
    }

    fn find(&mut self) -> anyhow::Result<Vec<String>> {
        let events = format!(
            "SET NAMES utf8mb4; SELECT CONCAT('event ', db, '.', name, IF(status = 'ENABLED', '', ' (disabled)')) \
             FROM {} ORDER BY db, name",
            self.dialect().sql.events
        );
        let events = self.session.query(&events)?.rows.into_iter().flatten().flatten();
        let sources = self.sources()?.into_iter().map(|name| {
            if name.is_empty() { "replication".to_owned() } else { format!("replication {name}") }
        });
        Ok(sources.chain(events).collect())
    }

    fn store(&mut self, stamp: &Stamp) -> anyhow::Result<()> {
        let dialect = self.dialect();
        forget_import(&mut self.session, dialect)?;
        let (stored, position) = channel();
        self.state.store_stamp((stamp.clone(), stored));
        let end = position.recv().context("the writer is stopping")?;
        while self.state.volume.vdl().end < end {
            ensure!(!self.state.stop.load(Relaxed), "the writer is stopping");
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }

    fn release(&mut self) -> anyhow::Result<()> {
        if self.state.host.settings.runs_events() {
            self.session.query("SET GLOBAL event_scheduler = ON")?;
        }
        if !self.sources()?.is_empty() {
            self.session.query(self.dialect().sql.start_sources)?;
        }
        self.is_released = true;
        Ok(())
    }

    fn obstacle(&mut self) -> Option<String> {
        let begun = Instant::now();
        while !self.state.stop.load(Relaxed) && !self.is_up() && begun.elapsed() < UP_WITHIN {
            std::thread::sleep(10 * LOOK_EVERY);
        }
        let question = format!(
            "SELECT @@event_scheduler <> 'ON' AND EXISTS (SELECT 1 FROM {} WHERE status = 'ENABLED')",
            self.dialect().sql.events
        );
        let is_off = match self.session.query(&question) {
            Ok(rows) => rows.value() == Some("1"),
            Err(error) => {
                return Some(format!("cannot tell whether events run ({error}); try again"));
            }
        };
        is_off.then(|| {
            "events do not run while event_scheduler is off; use --set event_scheduler=ON, then restart".to_owned()
        })
    }

    /// Also gives the procedure its answer, anew in each session.
    fn is_requested(&mut self) -> bool {
        let Some(secret) = &self.secret else { return false };
        let question = if self.is_released {
            "GET_LOCK(CONCAT(@secret, '-done'), 0) < 0"
        } else {
            "NOT IS_FREE_LOCK(CONCAT(@secret, '-asked'))"
        };
        // MySQL's process list shows this session's statements, so the one that is repeated must not have the secret.
        let question = format!("SELECT IF(@secret IS NULL, NULL, {question})");
        let mut answer = self.session.query(&question);
        if answer.as_ref().is_ok_and(|rows| rows.value().is_none()) {
            answer = self.session.query(&format!("SET @secret = '{secret}'; {question}"));
        }
        answer.is_ok_and(|rows| rows.value() == Some("1"))
    }
}
