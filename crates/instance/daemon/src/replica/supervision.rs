//! A replica's life, for an engine whose standby can be promoted while it runs: attach, serve, take over on command, and
//! attach again when the server has to be thrown away.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::bail;
use registry::{InstanceRole, InstanceState, ProblemCode};
use runtime::Age as _;
use types::VolumeId;
use volume::patiently;

use crate::process::signals::asked_to_stop;
use crate::process::state::state;
use crate::replica::heartbeat::{HeartbeatThread, Position, ReplicaHeartbeat};
use crate::roles::region;
use crate::roles::role::{self, Candidate, End};

const LOOK_EVERY: Duration = Duration::from_millis(50);
const EXPLAIN_EVERY: Duration = Duration::from_secs(5);
/// The pause after an attempt to attach that came to nothing.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// After more in a row the daemon exits, so that its agent reports the cause and starts it with the present parameters.
const FAILED_STARTS_MAX: u32 = 2;

/// Where a replica gets its log.
#[derive(Debug)]
pub enum Upstream {
    /// From the writer whose relay has this address.
    Writer(String),
    /// From the storage nodes.
    Volume,
}

/// Why a standby no longer serves.
#[derive(Debug)]
pub enum Outcome {
    /// It was asked to stop, and has.
    Stopped,
    /// It is to be thrown away, for this reason.
    Discarded(String),
    /// The instance's role has ended, perhaps after it has been the writer.
    Ended(End),
}

/// An engine's side of [`run`].
pub trait ReplicaEngine {
    /// How its heartbeats learn where the standby is.
    type Position: Position + 'static;

    /// The instance.
    fn host(&self) -> &impl Candidate;
    /// Ends the server, if one is left.
    fn end_server(&self) -> anyhow::Result<()>;
    /// Makes space on the disk for a new server.
    fn make_space(&self) -> anyhow::Result<()>;
    /// Whether it is to read the log from the volume, as in a secondary region.
    fn follows_volume(&self) -> bool;
    /// Starts a standby, and has [`serve`] watch it. If that opens the volume, it goes on as the writer.
    fn attach(
        &self,
        upstream: Upstream,
        heartbeat: &Arc<ReplicaHeartbeat<Self::Position>>,
        sender: HeartbeatThread<Self::Position>,
    ) -> anyhow::Result<Outcome>;
    /// Whether this error of [`ReplicaEngine::attach`] means that the server cannot start with its present settings.
    fn is_failed_start(error: &anyhow::Error) -> bool;
}

/// Runs a replica until it is asked to stop, or has been the writer.
pub fn run<E: ReplicaEngine>(engine: &E, volume: VolumeId) -> anyhow::Result<End> {
    let (host, idle) = (engine.host(), End::free(InstanceState::Idle, 0));
    while !asked_to_stop() {
        engine.end_server()?;
        engine.make_space()?;
        let first = host.introduction(InstanceRole::Replica, volume);
        let attach = || ReplicaHeartbeat::attach(host.control(), first.clone());
        let heartbeat = match patiently("attach to the volume", &asked_to_stop, attach) {
            Err(error) if is_seeding(host, volume, &error) => {
                runtime::sleep(RETRY_AFTER);
                return Ok(idle);
            }
            attached => Arc::new(attached?),
        };
        let outcome = attach_when_possible(
            engine,
            &heartbeat,
            HeartbeatThread::start(Arc::clone(&heartbeat))?,
        );
        // In a secondary region, each attempt is a call of this function.
        let has_failed_start = outcome.as_ref().is_err_and(E::is_failed_start);
        let failed_starts =
            if has_failed_start { state().failed_starts.load(Relaxed) + 1 } else { 0 };
        state().failed_starts.store(failed_starts, Relaxed);
        match outcome {
            Ok(Outcome::Ended(end)) => return Ok(end),
            Ok(Outcome::Discarded(reason)) => tracing::warn!(reason, "restarting the replica"),
            Ok(Outcome::Stopped) => break,
            Err(_) if asked_to_stop() => break,
            // It was promoted, and no other writer has followed, as after a recovery of the control store (D34).
            Err(error) if role::is_own(host, &role::read(host, volume)?) => {
                tracing::warn!(error = format!("{error:#}"), "opening the volume again");
                engine.end_server()?;
                return Ok(End::Free { state: role::REOPENING, epoch: 0 });
            }
            Err(error) if failed_starts > FAILED_STARTS_MAX => return Err(error),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "cannot attach the replica; retrying");
                runtime::sleep(RETRY_AFTER);
                if region::is_secondary() {
                    // Between attempts it can be made the writer.
                    engine.end_server()?;
                    return Ok(idle);
                }
            }
        }
    }
    engine.end_server()?;
    Ok(End::Asked)
}

/// Whether the control plane refuses replicas only because a secondary region is still being seeded.
fn is_seeding(host: &impl Candidate, volume: VolumeId, error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<registry::Error>().and_then(registry::Error::code);
    code == Some(ProblemCode::NotReady)
        && !matches!(host.control().global_of(volume, None), Ok(None))
}

/// Waits for something to follow, unless this instance is wanted as the writer first.
fn attach_when_possible<E: ReplicaEngine>(
    engine: &E,
    heartbeat: &Arc<ReplicaHeartbeat<E::Position>>,
    sender: HeartbeatThread<E::Position>,
) -> anyhow::Result<Outcome> {
    let mut explained = runtime::now();
    loop {
        let is_free = heartbeat.called().is_some() || heartbeat.is_set_aside();
        let upstream = if engine.follows_volume() {
            (!is_free).then_some(Upstream::Volume)
        } else {
            heartbeat
                .writer()
                .filter(|writer| writer.is_ready())
                .map(|writer| Upstream::Writer(writer.relay))
        };
        let state = if upstream.is_some() { InstanceState::Opening } else { InstanceState::Idle };
        heartbeat.set(|beat| beat.set_state(state));
        if let Some(upstream) = upstream {
            return engine.attach(upstream, heartbeat, sender);
        }
        if is_free {
            return Ok(Outcome::Ended(End::free(InstanceState::Idle, 0)));
        }
        if asked_to_stop() {
            bail!("asked to stop while waiting for a writer");
        }
        if explained.age() > EXPLAIN_EVERY {
            explained = runtime::now();
            tracing::info!("waiting for a writer; a replica needs one to start");
        }
        runtime::sleep(LOOK_EVERY);
    }
}

/// A standby that answers queries.
pub trait Standby {
    /// What opening the volume gives.
    type Opened;

    /// Waits a moment. Says why the server is of no use, if it has exited or hangs.
    fn watch(&mut self) -> Option<String>;
    /// Follows the writer to where it has moved. Says why the replica cannot go on, if it cannot.
    fn follow(&mut self) -> anyhow::Result<Option<String>>;
    /// Opens the volume from this epoch, while the standby goes on serving.
    fn open_volume(&mut self, epoch: u64) -> anyhow::Result<Self::Opened>;
    /// Stops the server in good order.
    fn shut_down(&mut self) -> anyhow::Result<()>;
}

/// How [`serve`] ends.
#[derive(Debug)]
pub enum Served<T> {
    /// This instance has opened the volume, and is to promote its standby.
    Opened(T),
    /// It stays a replica, or ends.
    Over(Outcome),
}

/// Watches a standby that has become ready, until it ends or is to be promoted.
pub fn serve<S: Standby, P: Position + 'static>(
    standby: &mut S,
    host: &impl Candidate,
    heartbeat: &ReplicaHeartbeat<P>,
) -> anyhow::Result<Served<S::Opened>> {
    heartbeat.set(|beat| beat.set_state(InstanceState::Ready));
    let mut tried = 0;
    let outcome = loop {
        if let Some(reason) = standby.watch() {
            break Outcome::Discarded(reason);
        }
        if let Some(epoch) = heartbeat.called().filter(|epoch| tried < *epoch) {
            tried = epoch;
            match standby.open_volume(epoch) {
                Ok(opened) => return Ok(Served::Opened(opened)),
                Err(_) if asked_to_stop() => {}
                Err(error) => {
                    let (error, volume) =
                        (format!("{error:#}"), role::read(host, heartbeat.volume())?);
                    if role::is_own(host, &volume) {
                        tracing::warn!(error, "promotion failed: cannot open the volume");
                        break Outcome::Ended(End::free(InstanceState::Idle, volume.epoch));
                    }
                    tracing::warn!(
                        error,
                        epoch,
                        "another instance was promoted; remaining a replica"
                    );
                }
            }
        }
        if let Some(reason) = standby.follow()? {
            break Outcome::Discarded(reason);
        }
        if asked_to_stop() {
            heartbeat.set(|beat| beat.set_state(InstanceState::Stopping));
            standby.shut_down()?;
            break Outcome::Stopped;
        }
    };
    Ok(Served::Over(outcome))
}

/// Has a replica's heartbeats say that it is the writer that starts, until the writer's own take over.
pub fn announce_promotion<P: Position + 'static>(
    heartbeat: &ReplicaHeartbeat<P>,
    sender: &HeartbeatThread<P>,
) {
    heartbeat.set(|beat| {
        beat.role = InstanceRole::Writer;
        beat.set_state(InstanceState::Starting);
        // A writer without connections to the nodes is taken for dead sooner than a waiting heartbeat returns.
        beat.wait_ms = 0;
    });
    sender.hurry();
}
