//! A replica's role. A stock server cannot apply redo while it runs, so a replica starts on the volume as of one durable
//! point (its *pin*), keeps its own writes on its host, and follows the writer's binary log from there (rule M7).
//!
//! The pin holds back old page versions, and the replica's writes fill its disk. When either has grown too much, or
//! replication has failed, it *rebases*: it ends its server and starts another on a new pin.

mod follow;
mod pin;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use compute::daemon::role::{Candidate as _, End};
use compute::daemon::signals::{asked_to_stop, check_stop};
use compute::server::directories;
use follow::Follower;
use innodb::page::PAGE_BYTES;
use pin::Pinned;
use registry::{InstanceHeartbeat, InstanceRole, Order, ProblemCode};
use types::{Lsn, REPLICA_BEHIND_BYTES_MAX, VolumeId};
use volume::patiently;

use crate::catalog::lock;
use crate::heartbeat::Heartbeats;
use crate::host::Host;
use crate::layout;
use crate::server::Server;
use crate::storage::Members;

const LOOK_EVERY: Duration = Duration::from_millis(20);
const SURVEY_EVERY: Duration = Duration::from_millis(500);
/// The pause before another try, so that a fault that repeats itself does not take the host.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Looks for a moment between DDL statements. A long statement is not waited for: recovery only undoes it.
const PIN_TRIES: u32 = 20;
/// The answer to a heartbeat waits so long for an order.
const WAIT_MS: u64 = 500;

/// Why a replica's server has ended.
enum Ending {
    Role(End),
    Rebase(String),
}

/// Serves reads until the instance is to stop or to write.
pub fn run(host: &Host<'_>, volume: VolumeId) -> anyhow::Result<End> {
    loop {
        let heartbeats = attach(host, volume)?;
        let ending = match serve(host, volume, &heartbeats) {
            _ if asked_to_stop() => Ending::Role(End::Asked),
            Ok(ending) => ending,
            Err(error) if error.is::<registry::Error>() || error.is::<CannotStart>() => {
                return Err(error);
            }
            Err(error) => Ending::Rebase(format!("{error:#}")),
        };
        host.lag.set(-1);
        match ending {
            Ending::Role(End::Asked) => {
                heartbeats.finish();
                return Ok(End::Asked);
            }
            Ending::Role(end) => return Ok(end),
            Ending::Rebase(why) => {
                tracing::warn!(why, "restarting this replica on a newer state of the volume")
            }
        }
        heartbeats.set_state("opening");
        std::thread::sleep(RETRY_AFTER);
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
fn attach(host: &Host<'_>, volume: VolumeId) -> anyhow::Result<Heartbeats> {
    let first = host.introduction(InstanceRole::Replica, volume);
    let answer = loop {
        let attached = patiently("attach to the volume", &asked_to_stop, || {
            match host.control.attach(&first) {
                Err(error) if error.code() == Some(ProblemCode::NotReady) => Ok(None),
                other => other.map(Some),
            }
        })?;
        let Some(answer) = attached else {
            tracing::info!("waiting for the volume to hold a database");
            std::thread::sleep(2 * RETRY_AFTER);
            check_stop()?;
            continue;
        };
        break answer;
    };
    let reads_from = answer.writer.as_ref().and_then(|writer| writer.low_water_mark);
    let beat = InstanceHeartbeat { reads_from, wait_ms: WAIT_MS, epoch: answer.epoch, ..first };
    Ok(Heartbeats::start(&host.control, beat, answer)?)
}

fn serve(host: &Host<'_>, volume: VolumeId, heartbeats: &Heartbeats) -> anyhow::Result<Ending> {
    let (begun, dir) = (Instant::now(), &host.config.dir);
    let mut pinned = Pinned::now(host, volume, heartbeats)?;
    for _ in 1..PIN_TRIES {
        if !pinned.has_ddl_under_way()? {
            break;
        }
        std::thread::sleep(LOOK_EVERY);
        pinned = Pinned::now(host, volume, heartbeats)?;
    }
    let Pinned { pin, innodb_lsn, members, storage } = pinned;
    let manifest =
        lock(&storage.catalog).manifest.clone().context("the volume holds no database yet")?;
    let is_lost = || {
        let low_water = heartbeats.answer().writer.and_then(|writer| writer.low_water_mark);
        low_water.is_some_and(|mark| mark > pin)
    };
    let log = (innodb_lsn, host.settings.log_bytes);
    let layout = layout::build(dir, &storage, log, &|| asked_to_stop() || is_lost())?;
    let (mut server, _stream) = Server::start(host, &storage, layout, true).context(CannotStart)?;
    server.board.set_lease(Duration::MAX);
    heartbeats.set(|beat| beat.pid = Some(server.pid()));
    heartbeats.set_state("starting");
    let started = server.wait_ready(&mut || {
        anyhow::ensure!(!is_lost(), "the volume no longer keeps the pages as of {pin}");
        check_stop()
    });
    if is_lost() {
        started?
    } else {
        started.context(CannotStart)?
    }
    tracing::info!(%pin, ms = begun.elapsed().as_millis(), "MariaDB has started on the volume");
    directories::sweep_later(dir)?;

    let (stop, reason) = (AtomicBool::new(false), Mutex::new(None));
    let is_over = || stop.load(Relaxed);
    let private_max = (host.config.cache_size / PAGE_BYTES as u64).max(PRIVATE_PAGES_MIN);
    std::thread::scope(|scope| {
        let follower = Follower::new(host, heartbeats, volume, &manifest.replica_password);
        scope.spawn(|| *lock(&reason) = follower.run(&is_over).err().map(|why| format!("{why:#}")));
        scope.spawn(|| {
            if let Some(why) = survey(host, heartbeats, &members, pin, &is_over) {
                *lock(&reason) = Some(why);
            }
        });
        let ending = loop {
            std::thread::sleep(LOOK_EVERY);
            host.show(&server.board);
            if let Err(refusal) = heartbeats.check() {
                break Err(refusal.into());
            }
            if asked_to_stop() {
                break Ok(Ending::Role(End::Asked));
            }
            if matches!(heartbeats.answer().order, Some(Order::TakeOver { .. })) {
                tracing::info!("this instance is to be promoted");
                break Ok(Ending::Role(End::Free { state: "idle", epoch: 0 }));
            }
            let is_full = server.board.private_pages.load(Relaxed) > private_max;
            let why = (server.exit().map(|status| format!("MariaDB exited ({status})")))
                .or_else(|| {
                    is_lost().then(|| format!("the volume no longer keeps the pages as of {pin}"))
                })
                .or_else(|| is_full.then(|| "its changed pages exceed --cache-size".to_owned()))
                .or_else(|| lock(&reason).take());
            if let Some(why) = why {
                break Ok(Ending::Rebase(why));
            }
        };
        stop.store(true, Relaxed);
        server.kill();
        ending
    })
}

/// Below this many changed pages a replica does not rebase, however small its cache: starting up changes some.
const PRIVATE_PAGES_MIN: u64 = 2048;

/// Follows the volume's members and its durable point. Returns a reason once the pin is too old.
fn survey(
    host: &Host<'_>,
    heartbeats: &Heartbeats,
    members: &Members,
    pin: Lsn,
    is_over: &dyn Fn() -> bool,
) -> Option<String> {
    // From 3/8 to 6/8 of what the control plane allows, by name, so that replicas rebase at different times.
    let share = u64::from(crc32c::crc32c(host.config.name.as_str().as_bytes()) % 1024);
    let age_max = REPLICA_BEHIND_BYTES_MAX / 8 * 3 / 1024 * (1024 + share);
    let (volume, mut news, mut due) = (lock(&members.volume).id, None, Instant::now());
    while !is_over() {
        std::thread::sleep(LOOK_EVERY);
        if Instant::now() < due {
            continue;
        }
        due = Instant::now() + SURVEY_EVERY;
        let answer = heartbeats.answer();
        heartbeats.set(|beat| beat.epoch = answer.epoch);
        if news != Some(answer.news)
            && let Ok(now) = host.control.volume(volume)
        {
            (*lock(&members.volume), news) = (now, Some(answer.news));
        }
        let Ok((durable, _)) = members.durable() else { continue };
        // A promotion starts from the volume, so it does not depend on how far the server has followed.
        heartbeats.set(|beat| beat.replay_lsn = Some(durable));
        if durable.bytes_since(pin) > age_max {
            return Some(format!("{} MiB were written since its pin", age_max >> 20));
        }
    }
    None
}
