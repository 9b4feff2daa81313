//! The writer's role: open the volume, build a data directory, start MariaDB on it, and watch until something ends that.

mod maintenance;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use compute::daemon::region;
use compute::daemon::role::{Candidate as _, End};
use compute::daemon::signals::{asked_to_stop, check_stop};
use compute::server::directories;
use compute::server::health::Vitals;
use maintenance::Maintenance;
use mysql_seam::Event;
use protocol::Timelines;
use registry::{InstanceRole, Order, VolumeInfo, WriterReady};
use types::{Epoch, Lsn, Timeline};
use volume::{LogError, Positions, Recovered, VolumeLog, VolumeState, patiently};

use crate::catalog::lock;
use crate::heartbeat::Heartbeats;
use crate::host::Host;
use crate::server::Server;
use crate::ship::Shipper;
use crate::storage::{Storage, View};
use crate::translate::Translator;
use crate::{create, layout};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A server that takes longer to shut down is killed, which loses nothing.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Writes the volume, unless another instance has opened it since `volume` was read.
pub fn run(host: &Host<'_>, volume: &VolumeInfo) -> anyhow::Result<End> {
    let (begun, dir) = (Instant::now(), &host.config.dir);
    let first = host.introduction(InstanceRole::Writer, volume.id);
    let answer = patiently("register this instance", &asked_to_stop, || {
        region::heartbeat(&host.control, &first)
    })?;
    if region::is_secondary() {
        return Ok(End::Free { state: "idle", epoch: 0 });
    }
    let heartbeats = Heartbeats::start(&host.control, first, answer)?;
    if !volume.initialized {
        tracing::info!("creating MariaDB's system tables");
        create::install(dir, &host.options.programs, &host.settings, &host.options.account)?;
    }
    let (info, state, mut shipper) = open(host, volume, &heartbeats)?;
    let opened_ms = begun.elapsed().as_millis();
    let storage = Arc::clone(&shipper.storage);
    if lock(&storage.catalog).manifest.is_none() {
        ensure!(
            !volume.initialized,
            "volume {} was in use but holds no complete database; restore it from a backup",
            volume.name
        );
        create::import(dir, &info, &mut shipper, &asked_to_stop)?;
    }
    let log = (shipper.translator.innodb_lsn, host.settings.log_bytes);
    let stop_reading = || asked_to_stop() || heartbeats.answer().epoch > info.epoch;
    let layout = layout::build(dir, &storage, log, &stop_reading)?;
    for space in &layout.stillborn {
        shipper
            .append(|translator, catalog| translator.event(catalog, Event::SpaceGone(*space)))?;
    }
    let (built_ms, tablespaces) = (begun.elapsed().as_millis(), layout.spaces.len());
    tracing::info!(opened_ms, built_ms, tablespaces, "starting MariaDB");
    let (server, stream) = Server::start(host, &storage, layout, false)?;
    let (board, leased) = (Arc::clone(&server.board), Arc::clone(&server.board));
    state.watch_lease(move |left| leased.set_lease(left));
    heartbeats.set(|beat| beat.pid = Some(server.pid()));
    heartbeats.set_state("starting");

    let (stop, failure) = (AtomicBool::new(false), Mutex::new(None));
    let vitals = Mutex::new(Vitals::new(Instant::now()));
    let (orders, ordered) = mpsc::channel();
    let waker = shipper.log.links().waker();
    let (heartbeats_ref, state, storage) = (&heartbeats, &*state, &*storage);
    let maintenance = Maintenance {
        host,
        heartbeats: heartbeats_ref,
        state,
        storage,
        board: &board,
        orders,
        waker,
        stop: &stop,
    };
    let end = std::thread::scope(|scope| {
        let (board, stop, failure) = (&board, &stop, &failure);
        scope.spawn(move || {
            let ended = shipper.run(stream, board, &ordered, stop);
            *lock(failure) = ended.err();
        });
        scope.spawn(|| maintenance.follow_volume(&info));
        scope.spawn(|| maintenance.check_health(&vitals));
        scope.spawn(|| maintenance.do_chores());
        let mut watch =
            Watch { host, heartbeats: heartbeats_ref, state, server, failure, vitals: &vitals };
        let end = watch.declare(&info, begun).and_then(|()| watch.serve());
        drop(watch); // kills the server, which frees the threads that wait for it
        stop.store(true, Relaxed);
        maintenance.wake();
        end
    });
    if matches!(end, Ok(End::Asked)) {
        heartbeats.finish();
    }
    end
}

fn open(
    host: &Host<'_>,
    volume: &VolumeInfo,
    heartbeats: &Heartbeats,
) -> anyhow::Result<(VolumeInfo, Arc<VolumeState>, Shipper)> {
    let (party, timelines) = (host.party(volume), Timelines::KeepOr(Timeline(1)));
    let epoch_given = &mut |epoch| heartbeats.set(|beat| beat.epoch = epoch);
    let expected = Some(volume.epoch);
    let Recovered { info, opened, links } = volume::open_volume(
        &host.control,
        volume,
        expected,
        timelines,
        &party,
        epoch_given,
        &asked_to_stop,
    )?;
    let state = Arc::new(VolumeState::new(info.id, Epoch(info.epoch), Positions::of(&opened)));
    for (node, address) in volume::addresses(&info) {
        state.set_address(node, &address);
    }
    heartbeats.set(|beat| beat.timeline = opened.timeline().0);
    heartbeats.report_on(&state);
    host.metrics.epoch.set(info.epoch.cast_signed());
    let view = View::Durable(Arc::clone(&state));
    let shipper = Shipper {
        storage: Arc::new(Storage::open(&info, view, party, Arc::clone(&host.stats))?),
        translator: Translator::new(opened.vdl, opened.watermark),
        log: VolumeLog::new(links, opened, &info.groups, Arc::clone(&state), &host.metrics),
        records: host.metrics.records.clone(),
    };
    Ok((info, state, shipper))
}

/// The main thread while there is a server.
struct Watch<'a> {
    host: &'a Host<'a>,
    heartbeats: &'a Heartbeats,
    state: &'a VolumeState,
    server: Server,
    /// Why the shipping thread has ended.
    failure: &'a Mutex<Option<anyhow::Error>>,
    vitals: &'a Mutex<Vitals>,
}

/// Fails when this writer may not go on.
fn check(
    heartbeats: &Heartbeats,
    state: &VolumeState,
    failure: &Mutex<Option<anyhow::Error>>,
) -> anyhow::Result<()> {
    lock(failure).take().map_or(Ok(()), Err)?;
    heartbeats.check()?;
    let (ours, current) = (state.epoch(), Epoch(heartbeats.answer().epoch));
    if current > ours { Err(anyhow!(LogError::Fenced { ours, current })) } else { Ok(()) }
}

impl Watch<'_> {
    /// Waits until the server takes writes, and tells the control plane.
    fn declare(&mut self, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<()> {
        let Watch { host, heartbeats, state, failure, .. } = *self;
        self.server
            .wait_ready(&mut || check(heartbeats, state, failure).and_then(|()| check_stop()))?;
        let ready = WriterReady { epoch: volume.epoch, timeline: volume.timeline.max(1) };
        let give_up = || asked_to_stop() || lock(failure).is_some();
        patiently("declare the writer ready", &give_up, || {
            host.control.writer_ready(volume.id, &ready)
        })?;
        heartbeats.set_state("ready");
        let (port, ms) = (host.config.port, begun.elapsed().as_millis());
        tracing::info!(port, epoch = volume.epoch, ms, "ready for writes");
        Ok(directories::sweep_later(&host.config.dir)?)
    }

    fn serve(&mut self) -> anyhow::Result<End> {
        let epoch = self.state.epoch().0;
        lock(self.vitals).excuse(Instant::now());
        let end = loop {
            std::thread::sleep(LOOK_EVERY);
            check(self.heartbeats, self.state, self.failure)?;
            if let Some(status) = self.server.exit() {
                tracing::error!(%status, "MariaDB exited unexpectedly");
                return Ok(End::Free { state: "idle", epoch });
            }
            if self.hangs() {
                tracing::error!(
                    "MariaDB is hung (no reply to health checks, nothing written); killing it"
                );
                return Ok(End::Free { state: "idle", epoch });
            }
            self.server.board.is_paused.store(!region::may_commit(), Relaxed);
            self.host.show(&self.server.board);
            if asked_to_stop() {
                break End::Asked;
            }
            if self.heartbeats.answer().order == Some(Order::Retire { epoch }) {
                tracing::info!("stepping down so that another instance can be promoted");
                break End::Free { state: "retired", epoch };
            }
        };
        self.heartbeats.set_state("stopping");
        self.server.terminate();
        let begun = Instant::now();
        while self.server.exit().is_none() && begun.elapsed() < STOP_WITHIN && !self.is_cut_off() {
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(end)
    }

    fn is_cut_off(&self) -> bool {
        self.state.lease_is_over() || self.state.is_unanswered()
    }

    /// A server whose replies or syncs are being held is not at fault.
    fn hangs(&self) -> bool {
        let mut vitals = lock(self.vitals);
        if self.is_cut_off() {
            vitals.excuse(Instant::now());
        }
        vitals.hangs(Lsn(self.server.board.durable()), Instant::now())
    }
}
