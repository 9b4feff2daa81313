//! Decides when a writer's server stops, for any engine: it has failed, the daemon is to stop, or another instance is to write.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use registry::{Client, InstanceState, WriterReady};
use runtime::Age as _;
use types::{Lsn, VolumeId};
use volume::patiently;

use crate::process::signals::asked_to_stop;
use crate::process::state::state;
use crate::roles::region;
use crate::roles::role::End;

/// How long a planned switchover waits for consumers of the log to be sent what was committed before it. Writes go on
/// meanwhile (`waiting-comes-before-the-pause`).
const CONSUMERS_SERVED_WITHIN: Duration = Duration::from_secs(20);
/// The same before another region takes over. The control plane fences a writer that has not stopped after 20 seconds.
const CONSUMERS_SERVED_BEFORE_REGION: Duration = Duration::from_secs(10);

/// A database server that writes a volume in one epoch, together with the threads that ship its log.
pub trait WriterServer {
    /// What the log calls it.
    const NAME: &'static str;

    /// The same, for an engine that has several servers.
    fn name(&self) -> &'static str {
        Self::NAME
    }

    /// The epoch that it writes in.
    fn epoch(&self) -> u64;
    /// Sets what its heartbeats say.
    fn set_state(&self, state: InstanceState);
    /// Does the engine's periodic work, and waits a moment. If the server has exited, it says how.
    fn watch(&mut self) -> Option<String>;
    /// Fails if the writer is fenced, or one of its threads has failed.
    fn check(&self) -> anyhow::Result<()>;
    /// Why the server, though it runs, is of no use to clients. Being busy or full is no reason.
    fn hang(&mut self) -> Option<&'static str>;
    /// Whether the control plane wants another instance to write.
    fn is_to_retire(&self) -> bool;
    /// Whether another writer may exist, so that the server's replies are held (`volume` D35).
    fn is_lease_over(&self) -> bool;
    /// Whether no write quorum has answered for seconds, so that nothing more can be made durable (rule D41).
    fn is_unanswered(&self) -> bool;
    /// The volume's durable point.
    fn durable(&self) -> Lsn;
    /// Whether every connected consumer of its log has been sent what lies before this position.
    fn has_served_consumers(&self, _position: Lsn) -> bool {
        true
    }
    /// Stops the server in good order.
    fn shut_down(&mut self, reason: StopReason) -> anyhow::Result<()>;
}

/// Why a writer's server is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The daemon has been asked to stop.
    Asked,
    /// Another instance or region is waiting to write. The consumers of the log have had their time while writes went on.
    Switchover,
    /// Another volume is to take the writes. The consumers get nothing after this stop.
    Handover,
}

/// Tells the control plane that the server takes writes, and has its heartbeats say so.
pub fn declare_ready(
    server: &impl WriterServer,
    control: &Client,
    volume: VolumeId,
    timeline: u32,
) -> anyhow::Result<()> {
    let ready = WriterReady { epoch: server.epoch(), timeline };
    let give_up = || asked_to_stop() || server.check().is_err();
    let declared =
        patiently("declare the writer ready", &give_up, || control.writer_ready(volume, &ready));
    server.check().and(declared)?;
    server.set_state(InstanceState::Ready);
    Ok(())
}

/// Watches a ready server until its role ends. The caller kills whatever is left of it then.
pub fn supervise<S: WriterServer>(server: &mut S) -> anyhow::Result<End> {
    let (name, epoch) = (server.name(), server.epoch());
    let (mut was_lease_over, mut retirement) = (false, None);
    let reason = loop {
        let exit = server.watch();
        server.check()?;
        if let Some(how) = exit {
            tracing::error!(how, "{name} exited unexpectedly");
            return Ok(End::free(InstanceState::Idle, epoch));
        }
        note_lease(&mut was_lease_over, server.is_lease_over());
        if let Some(symptom) = server.hang() {
            tracing::error!("{name} is hung ({symptom}); killing it");
            return Ok(End::free(InstanceState::Idle, epoch));
        }
        if asked_to_stop() {
            break StopReason::Asked;
        }
        if !server.is_to_retire() {
            retirement = None;
        } else if server.is_unanswered() {
            tracing::info!("stepping down so that another instance can be promoted");
            tracing::warn!("no write quorum for a shutdown checkpoint; killing {name}");
            return Ok(End::free(InstanceState::Retired, epoch));
        } else if !state().keeps_slots.load(SeqCst) && !region::is_global() {
            tracing::info!("stepping down so that another instance can be promoted");
            break StopReason::Handover;
        } else if retirement.get_or_insert_with(|| Retirement::begin(server)).is_due(server) {
            tracing::info!("stepping down so that another instance can be promoted");
            break StopReason::Switchover;
        }
    };
    let is_retiring = reason != StopReason::Asked;
    let end = if is_retiring { End::free(InstanceState::Retired, epoch) } else { End::Asked };
    // Routers send no new client here from now on.
    server.set_state(InstanceState::Stopping);
    if server.is_lease_over() {
        tracing::warn!("writer lease expired; killing {name}");
        return Ok(end);
    }
    match server.shut_down(reason) {
        // It may be told to write again, or to follow.
        Err(error) if is_retiring && server.check().is_ok() => {
            tracing::warn!(error = format!("{error:#}"), "stepping down without a clean stop");
        }
        stopped => stopped?,
    }
    Ok(end)
}

fn note_lease(was_over: &mut bool, is_over: bool) {
    match (std::mem::replace(was_over, is_over), is_over) {
        (false, true) => tracing::warn!(
            "writer lease expired; holding client replies until the control plane or four storage nodes answer"
        ),
        (true, false) => tracing::info!("writer lease renewed; replying to clients again"),
        _ => {}
    }
}

/// A command to retire that is not being carried out yet. The control plane may still withdraw it.
struct Retirement {
    /// The durable point when the command came.
    position: Lsn,
    begun: Instant,
}

impl Retirement {
    fn begin(server: &impl WriterServer) -> Retirement {
        Retirement { position: server.durable(), begun: runtime::now() }
    }

    fn is_due(&self, server: &impl WriterServer) -> bool {
        let keeps_slots = state().keeps_slots.load(SeqCst);
        let limit =
            if keeps_slots { CONSUMERS_SERVED_WITHIN } else { CONSUMERS_SERVED_BEFORE_REGION };
        if self.begun.age() > limit {
            tracing::warn!(
                keeps_slots,
                "a consumer of the log is behind; stepping down without it"
            );
            return true;
        }
        server.has_served_consumers(self.position)
    }
}
