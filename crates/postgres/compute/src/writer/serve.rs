//! A writer's server with the daemon's threads beside it, watched until something ends.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use daemon::role::End;
use daemon::signals::{self, check_stop};
use registry::WriterReady;
use types::Timeline;
use volume::patiently;

use crate::bootstrap::progress::Opening;
use crate::bootstrap::{restart, unlogged};
use crate::daemon::host::Host;
use crate::server::attachment::Attachment;
use crate::server::directories;
use crate::server::process::{Server, ask};
use crate::server::reset;
use crate::writer::threads::Threads;

/// Longest time from PostgreSQL's start to its readiness.
const READY_LIMIT: Duration = Duration::from_secs(120);
/// How long a starting server is spared by a request to stop, so that it can shut down cleanly.
const START_GRACE: Duration = Duration::from_secs(5);
/// Longest orderly shutdown.
const STOP_LIMIT: Duration = Duration::from_secs(60);
/// How long a shutdown waits for replication clients to confirm what they were sent.
const CONFIRM_LIMIT: Duration = Duration::from_secs(30);
/// The same for the volume's replicas, from the shutdown checkpoint on. They can read the rest from the volume.
const REPLICAS_CONFIRM_LIMIT: Duration = Duration::from_secs(2);
/// How long transactions may go on when another instance is to write.
const DRAIN_LIMIT: Duration = Duration::from_secs(2);
/// How long a new writer waits for its parameters to be recorded before it serves.
const RECORD_LIMIT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A server that writes, or is about to.
#[derive(Debug)]
pub struct Serving {
    /// The server.
    pub server: Server,
    /// The threads.
    pub threads: Threads,
    /// The epoch.
    pub attachment: Attachment,
}

impl Serving {
    /// Watches the server and the threads until something ends.
    ///
    /// # Errors
    /// Why the daemon cannot go on.
    pub fn run(mut self, host: &Host<'_>, opening: Opening) -> anyhow::Result<End> {
        self.threads.set(|account| account.pid = Some(self.server.pid()));
        let outcome = self.watch(host, opening);
        self.threads.set(|account| account.state = "stopping");
        self.threads.board.fence(); // also for a process that outlives its postmaster
        if !self.server.ended_within(Duration::ZERO) {
            self.server.finish(self.threads.board);
        }
        let board = self.threads.board;
        let ended = self.threads.finish();
        if matches!(outcome, Ok(End::Free { state: "retired", .. })) {
            restart::mark_in_memory(&host.config.dir, &self.attachment, board);
        } else if let Err(error) = restart::mark(&host.config.dir, &self.attachment, board) {
            let error = format!("{error:#}");
            tracing::warn!(error, "the next start will not reuse the data directory");
        }
        ended.and(outcome) // the driver's own reason first, if it had one
    }

    fn free(&self, state: &'static str) -> End {
        End::Free { state, epoch: self.attachment.epoch.0 }
    }

    fn watch(&mut self, host: &Host<'_>, opening: Opening) -> anyhow::Result<End> {
        self.declare(host, opening)?;
        let mut was_unconfirmed = false;
        let end = loop {
            let has_ended = self.server.ended_within(LOOK_EVERY);
            self.threads.check()?;
            if has_ended {
                let how = self.server.verdict();
                tracing::error!(how, "PostgreSQL exited unexpectedly");
                return Ok(self.free("idle"));
            }
            self.threads.cache.show(&host.metrics, &host.config.dir);
            host.reload_if_asked(&self.server);
            let is_unconfirmed = self.threads.is_unconfirmed();
            if is_unconfirmed != was_unconfirmed {
                was_unconfirmed = is_unconfirmed;
                match is_unconfirmed {
                    true => tracing::warn!(
                        "writer lease expired; holding client replies until the control plane or four storage nodes answer"
                    ),
                    false => tracing::info!("writer lease renewed; replying to clients again"),
                }
            }
            if self.threads.server_hangs() {
                tracing::error!(
                    "PostgreSQL is hung (no reply to health checks, no WAL flushed); killing it"
                );
                return Ok(self.free("idle"));
            }
            if signals::asked_to_stop() {
                break End::Asked;
            }
            if self.threads.is_to_retire() {
                tracing::info!("stepping down so that another instance can be promoted");
                if self.threads.is_unanswered() {
                    tracing::warn!("no write quorum for a shutdown checkpoint; killing PostgreSQL");
                    return Ok(self.free("retired"));
                }
                break self.free("retired");
            }
        };
        self.threads.set(|account| account.state = "stopping"); // routers lead nobody here any more
        if self.threads.is_unconfirmed() {
            tracing::warn!("writer lease expired; killing PostgreSQL");
            return Ok(end);
        }
        crate::pools::drain();
        self.threads.settle(); // while it still writes
        if !matches!(end, End::Asked) {
            drain(host, &self.server)?;
        }
        match self.stop(host) {
            // It may be told to write again, or to follow.
            Err(error) if !matches!(end, End::Asked) && self.threads.check().is_ok() => {
                tracing::warn!(error = format!("{error:#}"), "stepping down without a clean stop");
            }
            stopped => stopped?,
        }
        Ok(end)
    }

    /// An orderly shutdown: sessions are ended, a checkpoint is written.
    fn stop(&mut self, host: &Host<'_>) -> anyhow::Result<()> {
        tracing::info!("stopping PostgreSQL");
        self.server.stop_fast()?;
        let (begun, mut waits_for_clients) = (Instant::now(), true);
        let mut checkpointed = None::<Instant>;
        while !self.server.ended_within(LOOK_EVERY) {
            self.threads.check()?;
            if checkpointed.is_none() && restart::has_shutdown_checkpoint(&host.server.pgdata()) {
                checkpointed = Some(Instant::now());
            }
            if checkpointed.take_if(|at| at.elapsed() > REPLICAS_CONFIRM_LIMIT).is_some() {
                self.server.end_wal_senders(true);
            }
            if waits_for_clients && begun.elapsed() > CONFIRM_LIMIT {
                tracing::warn!("the shutdown is slow; disconnecting replication clients");
                self.server.end_wal_senders(false);
                waits_for_clients = false;
            }
            ensure!(
                begun.elapsed() < STOP_LIMIT,
                "PostgreSQL did not stop within {STOP_LIMIT:?}; it was killed"
            );
        }
        let ended_well = self.server.ended_well();
        ensure!(ended_well, "PostgreSQL did not shut down cleanly: {}", self.server.verdict());
        Ok(())
    }

    /// Waits until the server takes writes, and has the control plane know.
    fn declare(&mut self, host: &Host<'_>, mut opening: Opening) -> anyhow::Result<()> {
        let (pgdata, attachment, threads) = (host.server.pgdata(), self.attachment, &self.threads);
        let begun = Instant::now();
        self.server.wait_ready(READY_LIMIT, &mut |_| {
            threads.check()?;
            if begun.elapsed() > START_GRACE {
                check_stop()?;
            }
            check_timeline(&pgdata, attachment.timeline)
        })?;
        opening.done_with("postgres");
        unlogged::finish(&host.config.dir)?;
        threads.activator.await_check(&mut || threads.check().and_then(|()| check_stop()))?;
        reset::finish(&host.config.dir)?;
        let ready = WriterReady { epoch: attachment.epoch.0, timeline: attachment.timeline.0 };
        let give_up = || signals::asked_to_stop() || threads.check().is_err();
        // Only now: parameters with which the server does not start are not to be inherited.
        let (recorder, asked) = (Arc::clone(&threads.recorder), Instant::now());
        let is_late = || give_up() || asked.elapsed() > RECORD_LIMIT;
        if let Err(error) = ask(move || recorder.record(), &is_late) {
            tracing::debug!(error = format!("{error:#}"), "the parameters will be recorded later");
        }
        crate::pools::admit(registry::InstanceRole::Writer);
        patiently("declare the writer ready", &give_up, || {
            host.control.writer_ready(attachment.volume, &ready)
        })?;
        threads.set(|account| account.state = "ready");
        tracing::info!(port = host.config.port, epoch = %attachment.epoch, "ready for writes");
        opening.done_with("declared");
        opening.report();
        Ok(directories::sweep_later(&host.config.dir)?)
    }
}

/// Refuses new transactions that would write, and lets those under way end.
fn drain(host: &Host<'_>, server: &Server) -> anyhow::Result<()> {
    // In the file that is this server's alone: the volume keeps what ALTER SYSTEM says.
    let path = host.server.pgdata().join("postgresql.conf");
    let mut settings =
        std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    settings.extend_from_slice(b"default_transaction_read_only = on\n");
    match crate::server::files::replace_file(&path, &settings) {
        // The stop that follows aborts them instead.
        Err(error) if error.downcast_ref::<std::io::Error>().is_some_and(crate::disk::is_full) => {
            return Ok(());
        }
        replaced => replaced?,
    }
    server.reload()?;
    let (worker, begun) = (host.server.worker(), Instant::now());
    let wait = move || {
        while worker.activity()?.is_writing {
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    };
    if let Err(error) = ask(wait, &|| begun.elapsed() > DRAIN_LIMIT) {
        tracing::debug!(
            error = format!("{error:#}"),
            "some write transactions are still open and will be aborted"
        );
    }
    Ok(())
}

/// PostgreSQL may not go past the epoch's timeline.
fn check_timeline(pgdata: &Path, timeline: Timeline) -> anyhow::Result<()> {
    let next = pgdata.join("pg_wal").join(format!("{:08X}.history", timeline.0 + 1));
    if next.exists() {
        bail!("PostgreSQL chose a timeline above {timeline}, which is this epoch's");
    }
    Ok(())
}
