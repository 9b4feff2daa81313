//! Tells the control plane that this node lives and what it holds, every second, and learns which
//! segments it is to hold, where their other holders are, and which volumes were deleted. A control
//! plane that is away stops nothing.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use registry::{
    Client, EngineVersion, NodeFailure, NodeHeartbeat, NodeHeartbeatAnswer, NodeMetadata,
    NodeRegistered, NodeRegistration, NodeReport, ProblemCode,
};
use types::NodeId;

use crate::net::channels::{LOG_LOOP, Mail, Post};
use crate::shared::Shared;

pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

/// Registers until the node stops; `first` is the answer that the start got already, if any. An error
/// when the node must end: its disk is older than it was.
pub(crate) fn run(
    shared: &Arc<Shared>,
    post: &Post,
    client: &Client,
    registration: &NodeRegistration,
    engines: &[EngineVersion],
    first: Option<NodeHeartbeatAnswer>,
) -> anyhow::Result<()> {
    shared.writers.teller_is(thread::current());
    let mut answer = first;
    let mut reachable = true;
    // Until it is known that the disk was not older than before, it is told of as it was found.
    let mut taken = answer.is_some();
    // What the control plane told last, the number of it, and whether the log loop has yet to hear it.
    let (mut assigned, mut news, mut untold) = (None, None, false);
    // The first heartbeat leaves at once: no volume is opened until its members have reported their segments.
    let (mut pause, mut saves) = (Duration::ZERO, true);
    while !shared.stopping() {
        if let Some(NodeHeartbeatAnswer { registered, metadata }) = answer.take() {
            let NodeRegistered { news: number, segments, deleted, .. } = registered;
            // Before segments are created or dropped. On a full disk they are dropped all the same.
            let update = metadata.zip(segments.clone());
            let update = update.map(|(metadata, segments)| NodeMetadata { segments, ..metadata });
            let holds = shared.store.usage().iter().map(|usage| usage.segment.volume).collect();
            let saved = shared.metadata.update(update.as_ref(), &holds);
            if let (Err(error), true) = (&saved, saves) {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot write the metadata file; will retry"
                );
            }
            saves = saved.is_ok();
            news = Some(number);
            if segments.is_some() && segments != assigned {
                (assigned, untold) = (segments, true);
            }
            if let Some(segments) = &assigned
                && (untold || shared.is_to_be_assigned_again())
            {
                untold = !post.post(LOG_LOOP, Mail::Assigned(segments.clone()));
            }
            // Told again as long as anything is left: a letter that is lost does no harm.
            if !deleted.is_empty() && !post.post(LOG_LOOP, Mail::Deleted(deleted)) {
                tracing::debug!(
                    "log queue is full; deleted volumes will be dropped after the next heartbeat"
                );
            }
        }
        rest(shared, std::mem::replace(&mut pause, INTERVAL));
        if shared.stopping() {
            return Ok(());
        }
        let holds = Some(shared.holds());
        let log_life = if taken { Some(shared.store.life()) } else { registration.log_life };
        let disk_full = shared.metrics.disk_full.get() > 0;
        let writers = shared.writers.tell(Instant::now());
        let listens = shared.writers.has_listened();
        let now = NodeRegistration {
            holds,
            news,
            log_life,
            disk_full,
            writers,
            listens,
            ..registration.clone()
        };
        shared.metadata.registers_as(NodeRegistration { log_life, ..registration.clone() });
        let summary = Some(shared.metadata.summary(&shared.copies()));
        let encryption = Some(shared.encryption.get());
        let heartbeat = NodeHeartbeat { node: now, summary, encryption };
        let mut report = NodeReport::new(heartbeat, engines.to_vec());
        report.unbuildable.clone_from(&env::lock(&shared.unbuildable));
        report.free_bytes = shared.store.free_bytes();
        match client.report_node(&report) {
            Ok(registered) => {
                taken = true;
                if !reachable {
                    tracing::info!(control = client.address(), "reconnected to the control plane");
                }
                reachable = true;
                answer = Some(registered);
            }
            Err(error) if error.code() == Some(ProblemCode::OlderDisk) => {
                return Err(error).context("the control plane no longer accepts this node");
            }
            Err(error) => {
                if reachable {
                    tracing::warn!(%error, "heartbeat to the control plane failed; still serving, will retry");
                }
                reachable = false;
            }
        }
    }
    Ok(())
}

/// Tells the control plane why this node cannot serve, so that operators see it there (rule N24).
pub(crate) fn report_failure(client: &Client, node: NodeId, error: String) {
    let failure = NodeFailure::new(std::process::id(), error);
    if let Err(error) = client.report_node_failure(node, &failure) {
        tracing::debug!(%error, "cannot report the failure to the control plane");
    }
}

/// Sleeps, but wakes up for the end and when a writer has hung up (the thread is unparked).
fn rest(shared: &Shared, time: Duration) {
    let until = Instant::now() + time;
    while !shared.stopping() && !shared.writers.is_news() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        thread::park_timeout(left);
    }
}
