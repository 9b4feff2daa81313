//! `sixfold host drain` and `undrain`. The control plane stops and moves the instances (`control` C67); these commands
//! set the mark, hand the writers over and wait.

use std::time::Duration;

use admin::nodes::until_caught_up;
use admin::{Terminal, wait_for};
use anyhow::{Context as _, bail, ensure};
use registry::{Client, ClusterPhase, DbState, HostMark, InstanceFitness, ObservedCluster};
use system::say;

use super::handover::{self, instances};
use super::lock::Lock;
use super::rolling::{CAUGHT_UP_WITHIN, QUORUMS, check_nodes};
use crate::client::remote::RemoteHost;

const DONE_WITHIN: Duration = Duration::from_secs(300);
/// An agent sends a heartbeat every second.
const SILENT_AFTER_MS: u64 = 5_000;

/// Whether the host's agent sends heartbeats.
pub(crate) fn is_up(control: &Client, host: &str) -> anyhow::Result<bool> {
    let found = control.hosts()?.into_iter().find(|status| status.host.name == host);
    Ok(found.as_ref().is_some_and(is_heard))
}

pub(super) fn is_heard(agent: &registry::HostStatus) -> bool {
    agent.seen_ms_ago.is_some_and(|ms| ms < SILENT_AFTER_MS)
}

/// Whether an instance in this state may have processes.
pub(crate) fn is_running(state: DbState) -> bool {
    ![DbState::Stopped, DbState::Paused, DbState::Failed].contains(&state)
}

/// What keeps the host's etcd or control process from standing in for another's.
fn control_problem(host: &RemoteHost) -> Option<String> {
    match host.report() {
        Ok(report) => QUORUMS.iter().find_map(|name| report.service(name)?.problem()),
        Err(error) => Some(format!("{error:#}")),
    }
}

/// Refuses while a host of another zone is out of service: two zones down leave no write quorum, and no control plane.
fn check_other_zones(control: &Client, host: &RemoteHost) -> anyhow::Result<()> {
    let marks = control.host_marks()?;
    for other in RemoteHost::all(control)?.iter().filter(|other| other.zone != host.zone) {
        let state = match marks.iter().find(|(name, _)| *name == other.name) {
            Some((_, mark)) => mark.as_str().to_owned(),
            None if !is_up(control, &other.name)? => "down".to_owned(),
            None => match control_problem(other) {
                Some(problem) => format!("degraded ({problem})"),
                None => continue,
            },
        };
        bail!(
            "{} in zone {} is {state}, so writes or failover would stop without {}; bring it back first, or \
             pass --force",
            other.name,
            other.zone,
            host.name
        );
    }
    Ok(())
}

/// Moves a host's writers away and stops its instances. Unless `force`, refuses if writes would stop without it.
pub fn drain_host(control: &Client, name: &str, force: bool) -> anyhow::Result<()> {
    let (host, _lock) = (RemoteHost::find(control, name)?, Lock::take(control)?);
    // Before the mark, so that a host that is shown as drained can be switched off.
    if !force {
        check_other_zones(control, &host)?;
        check_nodes(control, |node| !host.has(&node.address)).with_context(|| {
            format!("{} is still needed; correct this first, or pass --force", host.name)
        })?;
        // Its own nodes may be the reason for the maintenance.
        if check_nodes(control, |node| host.has(&node.address)).is_ok() {
            until_caught_up(control, CAUGHT_UP_WITHIN, &Terminal)?;
        }
    }
    stop_instances(control, &host.name)?;
    if !force {
        say(&format!("{} is drained, and can be switched off", host.name));
    }
    Ok(())
}

/// Refuses to drain a writer that only unfit replicas could follow: it would wait for a switchover for ever.
fn check_successor(
    status: &ObservedCluster,
    host: &str,
    fitness: &[InstanceFitness],
) -> anyhow::Result<()> {
    let (here, others): (Vec<_>, Vec<_>) =
        instances(status).partition(|(record, _)| record.listener.host == host);
    let must_hand_over = here.iter().any(|(_, observed)| observed.is_writer)
        && others.iter().all(|(_, it)| [DbState::Failed, DbState::Deleting].contains(&it.state));
    let unfit = others.iter().find(|(record, _)| {
        fitness.iter().any(|found| found.is_unfit && found.name == record.process)
    });
    let Some((record, observed)) = unfit.filter(|_| must_hand_over) else { return Ok(()) };
    bail!(
        "the writer of cluster {cluster} has no fit replica to hand over to ({}: {}); correct that, or run \
         `sixfold failover --volume {cluster} --force`",
        record.name,
        observed.problem.as_deref().unwrap_or_default(),
        cluster = status.cluster.name
    )
}

/// Marks the host as drained, and waits until its instances have stopped and their clusters are served elsewhere.
pub(crate) fn stop_instances(control: &Client, host: &str) -> anyhow::Result<()> {
    let (marks, mut affected) = (control.host_marks()?, control.observe_clusters()?);
    let is_spare = |other: &RemoteHost| {
        other.name != host && marks.iter().all(|(marked, _)| *marked != other.name)
    };
    ensure!(
        RemoteHost::all(control)?.iter().any(is_spare),
        "{host} is the last host in service; undrain another one first"
    );
    affected.retain(|status| instances(status).any(|(record, _)| record.listener.host == host));
    let fitness = control.health()?.fitness;
    affected.iter().try_for_each(|status| check_successor(status, host, &fitness))?;
    control.mark_host(host, HostMark::Drained, true)?;
    let pending = || {
        let clusters = control.observe_clusters()?;
        for status in clusters.iter().filter(|status| status.cluster.phase == ClusterPhase::Running)
        {
            let name = &status.cluster.name;
            let mut own = instances(status).filter(|(record, _)| record.listener.host == host);
            if let Some((record, _)) = own.find(|(_, observed)| is_running(observed.state)) {
                return Ok(Some(format!("instance {} has not stopped yet", record.name)));
            }
            let is_served = status.instances.iter().any(|instance| {
                instance.state == DbState::Available
                    && (instance.is_writer || status.cluster.secondary)
            });
            if !is_served && affected.iter().any(|before| before.cluster.name == *name) {
                return Ok(Some(format!("cluster {name} does not run on another host yet")));
            }
        }
        Ok(None)
    };
    let drained = handover::move_writers(control, host, DONE_WITHIN)
        .and_then(|()| wait_for(DONE_WITHIN, &Terminal, pending));
    drained.with_context(|| {
        format!(
            "{host} is not drained yet; repeat this command, or run `sixfold host undrain {host}`"
        )
    })
}

/// Returns a drained host to service, and waits until its instances run and its copies have caught up.
pub fn undrain_host(control: &Client, name: &str) -> anyhow::Result<()> {
    let name = RemoteHost::find(control, name)?.name;
    control.mark_host(&name, HostMark::Drained, false)?;
    wait_for(DONE_WITHIN, &Terminal, || {
        if !is_up(control, &name)? || control.host_marks()?.iter().any(|(host, _)| *host == name) {
            return Ok(Some(format!(
                "{name} is no longer drained, but its services are not running"
            )));
        }
        let clusters = control.observe_clusters()?;
        let running =
            clusters.iter().filter(|status| status.cluster.phase == ClusterPhase::Running);
        for (record, observed) in running.flat_map(instances) {
            match (observed.state, &observed.problem) {
                _ if record.listener.host != name => {}
                (DbState::Available, _) => {}
                (DbState::Failed, Some(problem)) => bail!("instance {}: {problem}", record.name),
                (state, _) => {
                    return Ok(Some(format!("instance {} is {}", record.name, state.as_str())));
                }
            }
        }
        Ok(None)
    })?;
    until_caught_up(control, CAUGHT_UP_WITHIN, &Terminal)
}
