//! Waits for a volume's writer after its name has moved (rule O2).

use std::time::{Duration, Instant};

use anyhow::ensure;
use registry::{Client, ClusterPhase, DbCluster, VolumeInfo};

use crate::Progress;

const READY_WITHIN: Duration = Duration::from_secs(180);
/// An instance without a heartbeat for longer is not running.
const SILENT_MS: u64 = 5_000;
const POLL_EVERY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Waits until the volume takes writes, unless no instance runs on it and no agent is to start one.
pub fn wait_for_writer(
    control: &Client,
    volume: &VolumeInfo,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let mut told = begun;
    while !has_ready_writer(control, volume) && is_served(control, volume).unwrap_or(true) {
        ensure!(begun.elapsed() < READY_WITHIN && !progress.is_cancelled(), "see `sixfold status`");
        if told.elapsed() >= REPORT_EVERY {
            progress.say(&format!("waiting for the writer ({} s)", begun.elapsed().as_secs()));
            told = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}

pub(crate) fn has_ready_writer(control: &Client, volume: &VolumeInfo) -> bool {
    let writer = control.endpoints(volume.id, None).ok().and_then(|known| known.writer);
    writer.is_some_and(|writer| writer.ready) && !is_shown_as_starting(control, volume)
}

/// A cluster's status follows its writer's heartbeats, and so lags behind the endpoints.
fn is_shown_as_starting(control: &Client, volume: &VolumeInfo) -> bool {
    let instances = control.cluster(&volume.name).into_iter().flat_map(|status| status.instances);
    instances
        .filter(|instance| instance.is_writer)
        .any(|writer| writer.state == registry::DbState::Starting)
}

fn is_served(control: &Client, volume: &VolumeInfo) -> Result<bool, registry::Error> {
    let is_running =
        control.status()?.instances.iter().any(|instance| {
            instance.seen_ms_ago < SILENT_MS && instance.heartbeat.volume == volume.id
        });
    let is_to_run = |cluster: &DbCluster| {
        cluster.name == volume.name
            && cluster.phase == ClusterPhase::Running
            && cluster.instances.iter().any(|instance| !instance.listener.external)
    };
    Ok(is_running || control.clusters()?.iter().any(|status| is_to_run(&status.cluster)))
}
