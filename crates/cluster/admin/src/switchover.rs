//! A planned switchover: promotes a replica, and waits until it accepts writes.

use std::time::{Duration, Instant};

use anyhow::bail;
use engine::instance_name;
use registry::InstanceState;
use registry::fitness::SwitchRequest;
use registry::{Client, ControlStatus, InstanceRole, SwitchBegun, SwitchOver, VolumeInfo};
use runtime::Age as _;
use serde::Serialize;

use crate::Progress;
use crate::engines::say_switchover_note;

/// Between two looks at how far it is.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Between two lines about it.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Longest wait: the old writer has a minute to stop.
const OVER_WITHIN: Duration = Duration::from_secs(120);
/// A writer that was told to step down before the switchover was cancelled shows that within so long.
const STEPS_DOWN_WITHIN: Duration = Duration::from_secs(5);

/// What happened; field names are a contract with scripts.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Switchover {
    /// The old writer.
    pub from: String,
    /// The new writer.
    pub to: String,
    /// The volume's epoch afterwards.
    pub epoch: u64,
    /// How long it took.
    pub ms: u64,
}

/// Promotes `target`, or the best replica, and returns once it accepts writes. It cannot be cancelled.
pub fn switch_over(
    client: &Client,
    volume: &VolumeInfo,
    target: Option<String>,
    progress: &dyn Progress,
) -> anyhow::Result<Switchover> {
    switch_over_with(client, volume, target, false, progress)
}

/// [`switch_over`], with `force` also to a replica whose host cannot serve the databases.
#[doc(hidden)]
pub fn switch_over_with(
    client: &Client,
    volume: &VolumeInfo,
    target: Option<String>,
    force: bool,
    progress: &dyn Progress,
) -> anyhow::Result<Switchover> {
    let (engine, started) = (client.volume_with_engine(volume.id)?.engine, runtime::now());
    // An instance's name may differ from its daemon's.
    let daemon = |name: &str| {
        Some(client.observe_cluster(&volume.name).ok()?.cluster.instance(name)?.process.clone())
    };
    let target = target.map(|name| daemon(&name).unwrap_or(name));
    let is_any_welcome = target.is_none();
    let begun = begin_switchover(client, volume.id, target, force)?;
    say_switchover_note(&engine, progress);
    wait(client, volume, (&begun, is_any_welcome), started, progress)
}

/// Asks the control plane for a switchover to the daemon of this name, or to the best replica, and returns once it has begun.
/// Every front end asks through this function (`one-request-path`).
#[doc(hidden)]
pub fn begin_switchover(
    client: &Client,
    volume: types::VolumeId,
    target: Option<String>,
    force: bool,
) -> Result<SwitchBegun, registry::Error> {
    client.request_switch(volume, &SwitchRequest { switch: SwitchOver { target }, force })
}

/// Waits until the chosen instance is the writer, or with `is_any_welcome` any other than the old one.
fn wait(
    client: &Client,
    volume: &VolumeInfo,
    (begun, is_any_welcome): (&SwitchBegun, bool),
    started: Instant,
    progress: &dyn Progress,
) -> anyhow::Result<Switchover> {
    let SwitchBegun { from, to, epoch } = begun;
    let shown = |daemon: &str| instance_name(client, &volume.name, daemon);
    let (mut told, mut cancelled) = (started, None::<Instant>);
    while started.age() < OVER_WITHIN {
        // Without an answer nothing is known; it goes on all the same.
        let status = client.status_in_brief().ok();
        let now = status.as_ref().and_then(|status| find(status, volume));
        if let (Some(status), Some(now)) = (&status, now) {
            if registry::is_set_aside(&now.name) {
                bail!("a rewind, upgrade or import has replaced volume {} meanwhile", volume.name);
            }
            if now.epoch > *epoch
                && let Some(writer) = ready_writer(status, now)
            {
                if writer != *to && (writer == *from || !is_any_welcome) {
                    let (to, writer) = (shown(to), shown(&writer));
                    bail!(
                        "promotion of {to} failed; {writer} is now the writer of volume {} (epoch {}). \
                         The log of {to} has the cause, and `sixfold doctor` checks its host",
                        now.name,
                        now.epoch
                    );
                }
                let ms = u64::try_from(started.age().as_millis()).unwrap_or(u64::MAX);
                return Ok(Switchover { from: from.clone(), to: writer, epoch: now.epoch, ms });
            }
            if now.epoch == *epoch
                && now.next_writer.is_none()
                && cancelled.get_or_insert_with(runtime::now).age() > STEPS_DOWN_WITHIN
                && ready_writer(status, now).is_some()
            {
                bail!(
                    "promotion of {} was cancelled; {} is still the writer of volume {}",
                    shown(to),
                    shown(from),
                    now.name
                );
            }
        }
        if told.age() >= REPORT_EVERY {
            told = runtime::now();
            let phase = if now.is_some_and(|now| now.epoch > *epoch) {
                let writer = now.and_then(|now| now.writer.as_ref());
                format!("promoting {}", shown(writer.unwrap_or(to)))
            } else {
                format!("stopping {}", shown(from))
            };
            progress.say(&format!("{phase} ({} s)", started.age().as_secs()));
        }
        runtime::sleep(POLL_EVERY);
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
            && (beat.role, beat.state()) == (InstanceRole::Writer, InstanceState::Ready)
    });
    writer.map(|beat| beat.name.clone())
}
