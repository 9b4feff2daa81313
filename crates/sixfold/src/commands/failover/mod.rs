//! `sixfold failover`: promotes a replica in a planned switchover.

pub(crate) mod args;

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use registry::{Client, ControlStatus, InstanceRole, SwitchBegun, SwitchOver, VolumeInfo};
use serde::Serialize;
use serde_json::json;

use crate::output::{print_result, say};
use args::FailoverArgs;

/// Between two looks at how far it is.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Between two lines about it.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Longest wait: the old writer has a minute to stop.
const OVER_WITHIN: Duration = Duration::from_secs(120);

/// What happened; field names are a contract with scripts.
#[derive(Debug, Serialize)]
pub(crate) struct Done {
    from: String,
    to: String,
    epoch: u64,
    ms: u64,
}

/// Does what was asked.
pub(crate) fn run(args: &FailoverArgs) -> anyhow::Result<()> {
    let client = Client::new(&args.of.cluster.control_address()?);
    let name = &args.of.volume;
    let found = client.volumes()?.into_iter().find(|volume| volume.name == *name);
    let volume = found
        .with_context(|| format!("volume {name} does not exist; see `sixfold volume list`"))?;
    let done = switch_over(&client, &volume, args.target.clone())?;
    if args.of.json {
        return print_result(&json!({ "failover": done }).to_string());
    }
    let Done { from, to, epoch, ms } = done;
    print_result(&format!(
        "promoted {to} to writer of volume {name}, replacing {from} (epoch {epoch}, {ms} ms)"
    ))
}

/// Promotes `target`, or the best replica, and returns once it accepts writes.
pub(crate) fn switch_over(
    client: &Client,
    volume: &VolumeInfo,
    target: Option<String>,
) -> anyhow::Result<Done> {
    let started = Instant::now();
    let begun = client.switch_over(volume.id, &SwitchOver { target })?;
    wait(client, volume, &begun, started)
}

/// Waits until another instance is the writer.
fn wait(
    client: &Client,
    volume: &VolumeInfo,
    begun: &SwitchBegun,
    started: Instant,
) -> anyhow::Result<Done> {
    let SwitchBegun { from, to, epoch } = begun;
    let mut told = started;
    while started.elapsed() < OVER_WITHIN {
        // Without an answer nothing is known; it goes on all the same.
        let status = client.status().ok();
        let now = status.as_ref().and_then(|status| find(status, volume));
        if let (Some(status), Some(now)) = (&status, now) {
            if now.epoch > *epoch
                && let Some(writer) = ready_writer(status, now)
            {
                if writer != *to {
                    bail!(
                        "promotion of {to} failed; {writer} is now the writer of volume {} (epoch {})",
                        now.name,
                        now.epoch
                    );
                }
                let ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                return Ok(Done { from: from.clone(), to: writer, epoch: now.epoch, ms });
            }
            if now.epoch == *epoch && now.next_writer.is_none() {
                bail!(
                    "promotion of {to} was cancelled; {from} is still the writer of volume {}",
                    now.name
                );
            }
        }
        if told.elapsed() >= REPORT_EVERY {
            told = Instant::now();
            let phase = match now.is_some_and(|now| now.epoch > *epoch) {
                true => format!("promoting {to}"),
                false => format!("stopping {from}"),
            };
            say(&format!("{phase} ({} s)", started.elapsed().as_secs()));
        }
        std::thread::sleep(POLL_EVERY);
    }
    bail!("the switchover is still running after {OVER_WITHIN:?}; follow it with `sixfold status`")
}

fn find<'a>(status: &'a ControlStatus, volume: &VolumeInfo) -> Option<&'a VolumeInfo> {
    status.volumes.iter().find(|known| known.id == volume.id)
}

/// The writer of the volume's epoch, once it takes writes.
fn ready_writer(status: &ControlStatus, volume: &VolumeInfo) -> Option<String> {
    let mut beats = status.instances.iter().map(|instance| &instance.heartbeat);
    let writer = beats.find(|beat| {
        volume.writer.as_ref() == Some(&beat.name)
            && (beat.volume, beat.epoch) == (volume.id, volume.epoch)
            && (beat.role, beat.state.as_str()) == (InstanceRole::Writer, "ready")
    });
    writer.map(|beat| beat.name.clone())
}
