//! Waits for a volume's writer after its name has moved (rule O2).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use registry::{Client, ClusterPhase, ClusterRecord, InstanceState, NameSuffix, VolumeInfo};
use runtime::Age as _;

use crate::Progress;

const READY_WITHIN: Duration = Duration::from_secs(180);
/// An instance without a heartbeat for longer is not running.
const SILENT_MS: u64 = 5_000;
/// An instance that has been started so often does not get ready.
const STARTS_MAX: usize = 3;
const POLL_EVERY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Waits until the volume takes writes, unless no instance runs on it and no agent is to start one. Fails if the
/// instances that ran on it, or had its name, have exited or keep exiting.
pub fn wait_for_writer(
    control: &Client,
    volume: &VolumeInfo,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    wait(control, volume, Duration::from_millis(SILENT_MS), progress)
}

/// The same for a volume that has just got its name. The control plane lists the previous writer under it even if that
/// was killed before, so only an instance that is heard from now on is expected to write.
pub(super) fn wait_after_rename(
    control: &Client,
    volume: &VolumeInfo,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    wait(control, volume, Duration::ZERO, progress)
}

/// A heartbeat on the volume from up to `earlier` before the call counts as one from a future writer.
fn wait(
    control: &Client,
    volume: &VolumeInfo,
    earlier: Duration,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    let begun = runtime::now();
    let (mut told, mut heard) = (begun, None);
    let mut daemons = BTreeSet::new();
    while !has_ready_writer(control, volume) {
        if !is_served(control, volume, (begun, earlier), &mut heard).unwrap_or(true) {
            let Some(instance) = heard else { return Ok(()) };
            let instance = engine::instance_name(control, &volume.name, &instance);
            bail!("instance {instance} has exited without becoming the writer; see its log");
        }
        if let Some((instance, problem)) = keeps_exiting(control, volume, &mut daemons) {
            bail!("instance {instance} keeps exiting without becoming the writer: {problem}");
        }
        ensure!(begun.age() < READY_WITHIN && !progress.is_cancelled(), "see `sixfold status`");
        if told.age() >= REPORT_EVERY {
            progress.say(&format!("waiting for the writer ({} s)", begun.age().as_secs()));
            told = runtime::now();
        }
        runtime::sleep(POLL_EVERY);
    }
    Ok(())
}

/// An instance that its agent has started again and again on this volume, and the reason, once all of the cluster's have failed.
/// `daemons` collects the processes that were heard. A failure from before the volume had its name does not count.
fn keeps_exiting(
    control: &Client,
    volume: &VolumeInfo,
    daemons: &mut BTreeSet<(String, u32)>,
) -> Option<(String, String)> {
    let beats = control.status_in_brief().ok()?.instances.into_iter().map(|heard| heard.heartbeat);
    daemons
        .extend(beats.filter(|beat| beat.volume == volume.id).map(|it| (it.name, it.daemon_pid)));
    let status = control.observe_cluster(&volume.name).ok()?;
    if status.instances.iter().any(|instance| instance.state != registry::DbState::Failed) {
        return None;
    }
    let starts = |process: &str| daemons.iter().filter(|(name, _)| name == process).count();
    let mut all = status.cluster.instances.iter().zip(status.instances.iter());
    let (_, failed) = all.find(|(record, _)| starts(&record.process) >= STARTS_MAX)?;
    Some((failed.name.clone(), failed.problem.clone().unwrap_or_default()))
}

pub(crate) fn has_ready_writer(control: &Client, volume: &VolumeInfo) -> bool {
    let writer = control.endpoints(volume.id, None).ok().and_then(|known| known.writer);
    writer.is_some_and(|writer| writer.ready) && !is_shown_as_starting(control, volume)
}

/// A cluster's status follows its writer's heartbeats, and so lags behind the endpoints.
pub(crate) fn is_shown_as_starting(control: &Client, volume: &VolumeInfo) -> bool {
    let instances =
        control.observe_cluster(&volume.name).into_iter().flat_map(|status| status.instances);
    instances
        .filter(|instance| instance.is_writer)
        .any(|writer| writer.state == registry::DbState::Starting)
}

/// Whether an instance runs on the volume or is on its way there. `heard` gets one that was to become its writer.
fn is_served(
    control: &Client,
    volume: &VolumeInfo,
    (since, earlier): (Instant, Duration),
    heard: &mut Option<String>,
) -> Result<bool, registry::Error> {
    let volumes = control.volumes_in_brief()?;
    let had_name = |id| {
        let name = volumes.iter().find(|other| other.id == id).map_or("", |other| &other.name);
        registry::is_set_aside(name) && NameSuffix::split(name).0 == volume.name
    };
    let (mut is_running, waited) = (false, since.age());
    for instance in control.status_in_brief()?.instances {
        let (beat, silent) = (&instance.heartbeat, instance.seen_ms_ago);
        let is_on_its_way = had_name(beat.volume) && beat.state() != InstanceState::Stopped;
        if silent < SILENT_MS && (beat.volume == volume.id || is_on_its_way) {
            is_running = true;
            // One that was killed just before the name moved is not expected back.
            let within = if beat.volume == volume.id { waited + earlier } else { waited };
            if Duration::from_millis(silent) < within {
                *heard = Some(beat.name.clone());
            }
        }
    }
    let is_to_run = |cluster: &ClusterRecord| {
        cluster.name == volume.name
            && cluster.phase == ClusterPhase::Running
            && cluster.instances.iter().any(|instance| !instance.options.held)
    };
    Ok(is_running || control.observe_clusters()?.iter().any(|status| is_to_run(&status.cluster)))
}
