//! A replica's role. A stock server cannot apply redo while it runs, so a replica starts on the volume as of one durable
//! point (its *pin*), keeps its own writes on its host, and follows the writer's binary log from there (rule M7).
//!
//! Where replay could give another result or takes too long, and when the pin has grown old, it starts another server
//! on a new pin, and lets the first drain.
//!
//! Reading order: `binlog`, `statements`, `tail`, `stream`, `clock`, `greeting` and `feed` (the log's way from storage to a server), `pin`,
//! `retire` and `follow` (one server), `port`, `policy`, `hold`, `region`, `servers` and `audit`.

mod audit;
mod binlog;
mod clock;
mod feed;
mod follow;
mod greeting;
mod hold;
mod pin;
mod policy;
mod port;
mod region;
mod retire;
mod servers;
mod statements;
mod stream;
mod tail;

use std::sync::Arc;
use std::time::Duration;

use audit::Audit;
use daemon::role::{Candidate as _, End};
use daemon::signals::{asked_to_stop, check_stop};
use daemon::{HeartbeatThread, ReplicaHeartbeat};
use follow::CannotStart;
use pin::{NoBinlog, Pins};
use port::Port;
use registry::InstanceState;
use registry::{InstanceRole, ProblemCode, StartObstacle};
use servers::Servers;
use types::VolumeId;
use volume::patiently;

use crate::host::Host;
use crate::layout;

/// The pause before another try, so that a fault that repeats itself does not take the host.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const TURN_BINLOG_ON: &str = "reboot the writer without the parameter log_bin=OFF";
/// Starts that may fail in a row. One can, as when its pin falls into `RESET MASTER`.
const FAILURES_MAX: u32 = 2;

/// Serves reads until the instance is to stop or to write.
pub fn run(host: &Host<'_>, volume: VolumeId) -> anyhow::Result<End> {
    layout::clear(&host.config.dir)?;
    let mut failures = 0;
    loop {
        host.programs.check_again()?;
        let heartbeat = Arc::new(attach(host, volume)?);
        let heartbeat_thread = HeartbeatThread::start(Arc::clone(&heartbeat))?;
        start_audit(host, &heartbeat)?;
        let why = serve(host, &heartbeat)?;
        if asked_to_stop() {
            return Ok(End::Asked);
        }
        if heartbeat.called().is_some() {
            tracing::info!("this instance is to be promoted");
            heartbeat_thread.hand_over();
            return Ok(End::free(InstanceState::Idle, 0));
        }
        failures =
            if why.is::<CannotStart>() && heartbeat.fallen().is_none() { failures + 1 } else { 0 };
        if why.is::<registry::Error>() || failures > FAILURES_MAX {
            return Err(why);
        }
        let why = format!("{why:#}");
        tracing::warn!(why, "restarting this replica on a newer state of the volume");
        heartbeat.set(|beat| {
            beat.set_state(InstanceState::Opening);
            beat.pid = None;
        });
        std::thread::sleep(RETRY_AFTER);
        heartbeat_thread.hand_over();
    }
}

/// Returns why its servers have ended. It waits for a writer that keeps a binary log, and can be promoted meanwhile.
fn serve(host: &Host<'_>, heartbeat: &ReplicaHeartbeat<Pins>) -> anyhow::Result<anyhow::Error> {
    let mut is_said = false;
    loop {
        let port = Port::open(host.config)?;
        let Err(why) = Servers::start(host, heartbeat, &port).and_then(Servers::run);
        drop(port);
        host.lag.set(-1);
        if !why.is::<NoBinlog>() {
            return Ok(why);
        }
        if !std::mem::replace(&mut is_said, true) {
            tracing::warn!("this replica cannot start: {why}; {TURN_BINLOG_ON}");
        }
        heartbeat.wait_for_start(StartObstacle::new(why.to_string(), TURN_BINLOG_ON.to_owned()));
        std::thread::sleep(2 * RETRY_AFTER);
        if let Err(why) = servers::check(heartbeat) {
            return Ok(why);
        }
    }
}

fn start_audit(host: &Host<'_>, heartbeat: &Arc<ReplicaHeartbeat<Pins>>) -> std::io::Result<()> {
    let audit = Audit {
        dir: host.config.dir.clone(),
        dialect: host.programs.dialect(),
        interval: host.settings.replica.compare_interval,
        heartbeat: Arc::downgrade(heartbeat),
        shared: Arc::clone(&host.shared),
        counters: host.audit.clone(),
    };
    if audit.interval.is_zero() {
        return Ok(());
    }
    std::thread::Builder::new().name("audit".to_owned()).spawn(|| audit.run()).map(drop)
}

/// From the answer on, the low-water mark stays at or below where it is now.
fn attach(host: &Host<'_>, volume: VolumeId) -> anyhow::Result<ReplicaHeartbeat<Pins>> {
    let first = host.introduction(InstanceRole::Replica, volume);
    loop {
        let attached = patiently("attach to the volume", &asked_to_stop, || {
            match ReplicaHeartbeat::attach(&host.control, first.clone()) {
                Err(error) if error.code() == Some(ProblemCode::NotReady) => Ok(None),
                other => other.map(Some),
            }
        })?;
        if let Some(heartbeat) = attached {
            return Ok(heartbeat);
        }
        tracing::info!("waiting for the volume to hold a database");
        std::thread::sleep(2 * RETRY_AFTER);
        check_stop()?;
    }
}
