//! A replica's role. A stock server cannot apply redo while it runs, so a replica starts on the volume as of one durable
//! point (its *pin*), keeps its own writes on its host, and follows the writer's binary log from there (rule M7).
//!
//! The pin holds back old page versions, and the replica's writes fill its disk. When either has grown too much, or
//! replication has failed, it *rebases*: it ends its server and starts another on a new pin.

mod follow;
mod pin;

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use daemon::role::{Candidate as _, End};
use daemon::signals::{asked_to_stop, check_stop};
use daemon::{HeartbeatThread, ReplicaHeartbeat, directory};
use follow::Follower;
use innodb::page::PAGE_BYTES;
use pin::{Pin, Pinned};
use registry::{InstanceRole, ProblemCode};
use types::{REPLICA_BEHIND_BYTES_MAX, VolumeId};
use volume::patiently;

use crate::catalog::lock;
use crate::host::Host;
use crate::layout;
use crate::relay::Tunnel;
use crate::server::Server;

const LOOK_EVERY: Duration = Duration::from_millis(20);
const SURVEY_EVERY: Duration = Duration::from_millis(500);
/// The pause before another try, so that a fault that repeats itself does not take the host.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Looks for a moment between DDL statements. A long statement is not waited for: recovery only undoes it.
const PIN_TRIES: u32 = 20;
/// Below this many changed pages a replica does not rebase, however small its cache: starting up changes some.
const PRIVATE_PAGES_MIN: u64 = 2048;

/// Serves reads until the instance is to stop or to write.
pub fn run(host: &Host<'_>, volume: VolumeId, tunnel: &Tunnel) -> anyhow::Result<End> {
    loop {
        host.options.programs.check_again()?;
        let heartbeat = Arc::new(attach(host, volume)?);
        let heartbeat_thread = HeartbeatThread::start(Arc::clone(&heartbeat))?;
        let Err(why) = serve(host, &heartbeat, tunnel);
        host.lag.set(-1);
        if asked_to_stop() {
            return Ok(End::Asked);
        }
        if heartbeat.called().is_some() {
            tracing::info!("this instance is to be promoted");
            heartbeat_thread.hand_over();
            return Ok(End::Free { state: "idle", epoch: 0 });
        }
        if why.is::<registry::Error>() || why.is::<CannotStart>() && heartbeat.fallen().is_none() {
            return Err(why);
        }
        let why = format!("{why:#}");
        tracing::warn!(why, "restarting this replica on a newer state of the volume");
        heartbeat.set(|beat| (beat.state, beat.pid) = ("opening".to_owned(), None));
        std::thread::sleep(RETRY_AFTER);
        heartbeat_thread.hand_over();
    }
}

/// Marks an error that another try would repeat.
#[derive(Debug)]
struct CannotStart;

impl std::fmt::Display for CannotStart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("cannot start the replica")
    }
}

/// From the answer on, the low-water mark stays at or below where it is now.
fn attach(host: &Host<'_>, volume: VolumeId) -> anyhow::Result<ReplicaHeartbeat<Pin>> {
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

/// Fails when the server must end, however far it has got.
fn check(heartbeat: &ReplicaHeartbeat<Pin>) -> anyhow::Result<()> {
    check_stop()?;
    match (heartbeat.called(), heartbeat.fallen()) {
        (Some(_), _) => bail!("promoted"),
        (None, Some(why)) => bail!(why),
        (None, None) => Ok(()),
    }
}

/// Runs one server on one pin. The error says why it has ended.
fn serve(
    host: &Host<'_>,
    heartbeat: &ReplicaHeartbeat<Pin>,
    tunnel: &Tunnel,
) -> anyhow::Result<Infallible> {
    let (begun, dir) = (Instant::now(), &host.config.dir);
    let mut pinned = Pinned::now(host, heartbeat)?;
    for _ in 1..PIN_TRIES {
        if !pinned.has_ddl_under_way()? {
            break;
        }
        std::thread::sleep(LOOK_EVERY);
        pinned = Pinned::now(host, heartbeat)?;
    }
    let Pinned { pin, innodb_lsn, storage } = pinned;
    let manifest =
        lock(&storage.catalog).manifest.clone().context("the volume holds no database yet")?;
    let log = (innodb_lsn, host.settings.log_bytes);
    let layout = layout::build(dir, &storage, log, &|| check(heartbeat).is_err())?;
    let (mut server, _stream) =
        Server::start(host, &storage, layout, crate::server::Role::Replica).context(CannotStart)?;
    server.board.set_lease(Duration::MAX);
    heartbeat.set(|beat| (beat.state, beat.pid) = ("starting".to_owned(), Some(server.pid())));
    server.wait_ready(&mut || check(heartbeat)).context(CannotStart)?;
    let ms = begun.elapsed().as_millis();
    tracing::info!(pin = %pin.at, ms, "MariaDB has started on the volume");
    directory::sweep_later(dir)?;

    let (stop, failure) = (AtomicBool::new(false), Mutex::new(None));
    let is_over = || stop.load(Relaxed);
    let fail = |error: anyhow::Error| *lock(&failure) = Some(error);
    std::thread::scope(|scope| {
        let follower = Follower::new(host, heartbeat, tunnel, &manifest.replica_password);
        scope.spawn(|| follower.run(&is_over).unwrap_or_else(fail));
        scope.spawn(|| survey(host, &pin, &is_over).unwrap_or_else(fail));
        let ended = watch(host, heartbeat, &mut server, &failure);
        stop.store(true, Relaxed);
        server.kill();
        ended
    })
}

fn watch(
    host: &Host<'_>,
    heartbeat: &ReplicaHeartbeat<Pin>,
    server: &mut Server,
    failure: &Mutex<Option<anyhow::Error>>,
) -> anyhow::Result<Infallible> {
    let private_max = (host.config.cache_size / PAGE_BYTES as u64).max(PRIVATE_PAGES_MIN);
    loop {
        std::thread::sleep(LOOK_EVERY);
        host.show(&server.board);
        check(heartbeat)?;
        if let Some(status) = server.exit() {
            bail!("MariaDB exited ({status})");
        }
        if server.board.private_pages.load(Relaxed) > private_max {
            bail!("its changed pages exceed --cache-size");
        }
        lock(failure).take().map_or(Ok(()), Err)?;
    }
}

/// Follows the volume's durable point. Fails once the pin is too old.
fn survey(host: &Host<'_>, pin: &Pin, is_over: &dyn Fn() -> bool) -> anyhow::Result<()> {
    // From 3/8 to 6/8 of what the control plane allows, by name, so that replicas rebase at different times.
    let share = u64::from(crc32c::crc32c(host.config.name.as_str().as_bytes()) % 1024);
    let age_max = REPLICA_BEHIND_BYTES_MAX / 8 * 3 / 1024 * (1024 + share);
    let mut due = Instant::now();
    while !is_over() {
        std::thread::sleep(LOOK_EVERY);
        if Instant::now() < due {
            continue;
        }
        due = Instant::now() + SURVEY_EVERY;
        let Ok((durable, _)) = pin.members.durable() else { continue };
        pin.durable.store(durable.0, Relaxed);
        if durable.bytes_since(pin.at) > age_max {
            bail!("{} MiB were written since its pin", age_max >> 20);
        }
    }
    Ok(())
}
