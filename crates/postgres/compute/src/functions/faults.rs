//! Aurora's fault injection functions.
//!
//! - D190: a fault touches only its own volume's instances, and ends by itself. Storage nodes and their data are left alone.

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use daemon::topology::list;
use link::faults::{Fault, inject};
use procfs::process::Process;
use registry::{Client, InstanceRole, VolumeInfo};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::{Value, json};
use types::{NodeId, VolumeId};

use super::replica_failure::extent;

const DELAY_MS_MAX: f64 = 1000.0;

/// A function's arguments.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Crash(String),
    ReplicaFailure(f64, i64, String),
    DiskFailure(f64, i64, bool, i64),
    DiskCongestion(f64, i64, bool, i64, f64, f64),
}

fn nodes(volume: &VolumeInfo) -> BTreeSet<NodeId> {
    volume.groups.iter().flat_map(|group| &group.members).map(|member| member.node).collect()
}

/// The row of `aurora_show_volume_status()`.
pub(super) fn volume_status(volume: &VolumeInfo) -> Value {
    json!([{ "disks": volume.groups.len(), "nodes": nodes(volume).len() }])
}

/// Returns once the fault is in force.
pub(super) fn begin(
    control: &Client,
    volume: VolumeId,
    request: &[u8],
    backend: &UnixStream,
) -> anyhow::Result<()> {
    let request: Request =
        serde_json::from_slice(request).ok().context("invalid arguments for a fault")?;
    tracing::warn!(?request, "a fault was requested in SQL");
    match request {
        Request::Crash(kind) => crash(&kind, backend),
        Request::ReplicaFailure(percentage, seconds, name) => {
            extent(percentage, seconds)?;
            fail_replicas(control, volume, &name, &json!([percentage, seconds]))
        }
        Request::DiskFailure(percentage, index, is_disk, seconds) => {
            disturb(&control.volume(volume)?, index, is_disk, extent(percentage, seconds)?, None)
        }
        Request::DiskCongestion(percentage, index, is_disk, seconds, least, most) => {
            ensure!(
                0.0 <= least && least <= most && most <= DELAY_MS_MAX,
                "minimum and maximum must be from 0 to {DELAY_MS_MAX} milliseconds, in this order"
            );
            let delay = [least, most].map(|ms| Duration::from_secs_f64(ms / 1e3)).into();
            disturb(
                &control.volume(volume)?,
                index,
                is_disk,
                extent(percentage, seconds)?,
                Some(delay),
            )
        }
    }
}

/// PostgreSQL answers the death of any backend with crash recovery. Without its postmaster, the instance starts afresh.
fn crash(kind: &str, backend: &UnixStream) -> anyhow::Result<()> {
    let backend = rustix::net::sockopt::socket_peercred(backend)?.pid.as_raw_nonzero().get();
    let victims = match kind.to_ascii_lowercase().as_str() {
        "instance" => vec![backend],
        "dispatcher" | "node" => vec![Process::new(backend)?.stat()?.ppid, backend],
        _ => bail!("the crash type must be instance, dispatcher or node"),
    };
    let mut victims = victims.into_iter().filter(|pid| *pid > 1).filter_map(Pid::from_raw);
    Ok(victims.try_for_each(|pid| kill_process(pid, Signal::KILL))?)
}

/// An empty name stands for all replicas.
fn fail_replicas(
    control: &Client,
    volume: VolumeId,
    name: &str,
    body: &Value,
) -> anyhow::Result<()> {
    let heard = control.instances(volume)?;
    let mut chosen: Vec<_> = list(&heard, 0).into_iter().map(|listed| listed.heartbeat).collect();
    chosen.retain(|beat| {
        beat.role == InstanceRole::Replica && (name.is_empty() || beat.name == name)
    });
    ensure!(
        !chosen.is_empty(),
        "no such replica runs in this region; give a server_id from aurora_replica_status(), or '' for all"
    );
    chosen.into_iter().try_for_each(|replica| {
        let asked = insight::ask(replica, "/replica-failure", &[], Some(body));
        asked.map(drop).with_context(|| format!("replica {}", replica.name))
    })
}

fn disturb(
    volume: &VolumeInfo,
    index: i64,
    is_disk: bool,
    (duration, each_second): (Duration, Duration),
    delay: Option<(Duration, Duration)>,
) -> anyhow::Result<()> {
    let targets: Vec<Vec<NodeId>> = if is_disk {
        volume
            .groups
            .iter()
            .map(|group| group.members.iter().map(|member| member.node).collect())
            .collect()
    } else {
        nodes(volume).into_iter().map(|node| vec![node]).collect()
    };
    let chosen =
        usize::try_from(index).ok().and_then(|index| targets.get(index)).with_context(|| {
            format!(
                "index must be from 0 to {}; see aurora_show_volume_status()",
                targets.len().saturating_sub(1)
            )
        })?;
    let fault = Fault { begun: Instant::now(), duration, each_second, delay };
    for node in chosen {
        inject(*node, fault);
    }
    Ok(())
}
