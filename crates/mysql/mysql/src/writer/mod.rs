//! The writer's role: open the volume, build a data directory, start the server on it, and watch until something ends that.

mod activation;
mod chores;
mod repair;
mod retention;
mod state;
mod watch;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use activation::ServerWorkers;
use anyhow::{anyhow, ensure};
use daemon::activation::Activator;
use daemon::maintenance::{self, Command};
use daemon::role::End;
use daemon::signals::asked_to_stop;
use daemon::{HangDetector, StartupProgress};
use mysql_seam::Event;
use protocol::Timelines;
use registry::InstanceState;
use registry::VolumeInfo;
use state::{StopOnDrop, WriterState};
use types::{Epoch, GroupId, Timeline};
use volume::{Owner, Positions, Recovered, VolumeLog, VolumeState};
use watch::Watch;

use crate::catalog::lock;
use crate::create;
use crate::host::Host;
use crate::layout::{self, Layout};
use crate::server::{Reconnecting, Role, Server};
use crate::ship::{Shipper, StampRequest};
use crate::storage::{Storage, View};
use crate::translate::Translator;

/// Writes the volume, unless another instance has opened it since `volume` was read.
pub fn run(host: &Host<'_>, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<End> {
    let mut opening = StartupProgress::begin(host, volume, begun)?;
    if !volume.initialized {
        tracing::info!("creating {}'s system tables", host.programs.name());
        create::install(&host.config.dir, &host.programs, &host.settings, host.account)?;
    }
    let (opened, positions, mut shipper) = open(host, volume, &mut opening)?;
    opening.end_phase("catalog");
    let (commands, received) = mpsc::channel();
    let (stamps, stamps_received) = mpsc::channel();
    let state = WriterState::new(host, &opened, positions, &shipper, (commands, stamps));
    opening.hand_over();
    let end = std::thread::scope(|scope| {
        let _stop = StopOnDrop(&state);
        scope.spawn(|| maintenance::run(&state));
        let layout = lay_out(&state, (volume, &opened), &mut shipper);
        // Being fenced is the better reason for a failed read.
        let layout = layout.or_else(|error| state.check().and(Err(error)))?;
        opening.end_phase(&format!("layout of {} tablespaces", layout.spaces.len()));
        serve(&state, layout, (shipper, received, stamps_received), (opening, begun))
    });
    if matches!(end, Ok(End::Asked)) {
        *lock(&state.phase) = InstanceState::Stopped.name();
        maintenance::heartbeat(&state);
    }
    end
}

/// Lets the catalog place pages in the groups that the log adds.
struct LogOwner(Arc<VolumeState>, Arc<Storage>);

impl Owner for LogOwner {
    fn state(&self) -> &VolumeState {
        &self.0
    }

    fn group_added(&self, group: GroupId) {
        lock(&self.1.catalog).add_group(group);
    }
}

fn open(
    host: &Host<'_>,
    volume: &VolumeInfo,
    opening: &mut StartupProgress,
) -> anyhow::Result<(VolumeInfo, Arc<VolumeState>, Shipper)> {
    let party = host.config.party(volume);
    let Recovered { info, opened, links } = volume::open_volume(
        &host.control,
        volume,
        Some(volume.epoch),
        Timelines::KeepOr(Timeline(1)),
        &party,
        &mut |epoch| opening.set_epoch(epoch),
        &asked_to_stop,
    )?;
    opening.end_phase("recovery");
    let state = Arc::new(VolumeState::new(info.id, Epoch(info.epoch), Positions::of(&opened)));
    for (node, address) in volume::addresses(&info) {
        state.set_address(node, &address);
    }
    host.metrics.epoch.set(info.epoch.cast_signed());
    let view = View::Durable(Arc::clone(&state));
    let storage =
        Arc::new(Storage::new(&info, view, party, Arc::clone(&host.stats)).with_catalog()?);
    let owner = Arc::new(LogOwner(Arc::clone(&state), Arc::clone(&storage)));
    let shipper = Shipper {
        translator: Translator::new(opened.vdl, opened.watermark, storage.activity()?),
        storage,
        log: VolumeLog::new(links, opened, &info.groups, owner, &host.metrics),
        metrics: host.metrics.clone(),
    };
    Ok((info, state, shipper))
}

/// Builds the data directory, and first fills a new volume.
fn lay_out(
    state: &WriterState<'_>,
    (found, opened): (&VolumeInfo, &VolumeInfo),
    shipper: &mut Shipper,
) -> anyhow::Result<Layout> {
    let (dir, stop) = (&state.host.config.dir, || asked_to_stop() || state.has_failed());
    let is_empty = lock(&state.storage.catalog).manifest.is_none();
    if is_empty {
        ensure!(
            !found.initialized,
            "volume {} was in use but holds no complete database; restore it from a backup",
            found.name
        );
        create::import(
            dir,
            opened,
            state.host.programs.series(),
            &state.host.settings,
            shipper,
            &stop,
        )?;
    }
    repair::reset_binlogs(shipper)?;
    repair::switch_binlog(state.host, shipper)?;
    repair::finish_import(shipper)?;
    repair::forget_identity(state.host, shipper)?;
    repair::record_inherited(state.host, shipper)?;
    shipper.commit(&stop)?;
    layout::clear(dir)?;
    let log = (shipper.translator.innodb_lsn, state.host.settings.log_bytes);
    let layout = layout::build(dir, &state.storage, log, &stop)?;
    for space in &layout.stillborn {
        shipper
            .append(|translator, catalog| translator.event(catalog, Event::SpaceGone(*space)))?;
    }
    Ok(layout)
}

fn serve(
    state: &WriterState<'_>,
    layout: Layout,
    (mut shipper, commands, stamps): (Shipper, Receiver<Command>, Receiver<StampRequest>),
    (opening, begun): (StartupProgress, Instant),
) -> anyhow::Result<End> {
    let host = state.host;
    let stamp = activation::restamp(state, &mut shipper)?;
    let mut workers = ServerWorkers::new(state, &stamp)?;
    let procedure = workers.procedure();
    let activator = &Activator::new(stamp, state.volume.epoch().0);
    let serving = if procedure.is_some() { Role::HeldWriter } else { Role::Writer };
    let role = repair::role(state, &mut shipper)?.unwrap_or(serving);
    let manifest = lock(&state.storage.catalog).manifest.clone();
    *lock(&host.shared.replica_password) = manifest.map(|manifest| manifest.replica_password);
    let (server, stream) = Server::start(host, &state.storage, layout, (role, None))?;
    let (_, board) = state.server.get_or_init(|| (server.pid(), Arc::clone(&server.board)));
    let leased = Arc::clone(board);
    state.volume.watch_lease(move |left| leased.set_lease(left));
    *lock(&state.phase) = InstanceState::Starting.name();
    let vitals = &Mutex::new(HangDetector::new(Instant::now()));
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(state);
        // Dropping it kills the server, which frees the threads that wait for an answer.
        let mut watch = Watch { state, server, vitals };
        scope.spawn(move || {
            let ship =
                AssertUnwindSafe(|| shipper.run(stream, board, (&commands, &stamps), &state.stop));
            let panicked = |_| Err(anyhow!("the shipping thread panicked"));
            catch_unwind(ship).unwrap_or_else(panicked).unwrap_or_else(|error| state.fail(error));
        });
        if let Some(end) = watch.start(role)? {
            return Ok(end);
        }
        let defining = scope.spawn(|| define_procedures(host, procedure.as_deref()));
        watch.wait_until(&|| defining.is_finished())?;
        scope.spawn(|| chores::check_health(&host.config.dir, vitals, &state.stop));
        let inspector = watch.server.inspector.clone();
        scope.spawn(move || chores::verify(host, &state.storage, &inspector, &state.stop));
        scope.spawn(|| chores::purge_binlogs(host, &state.storage, &state.stop));
        scope.spawn(|| crate::needs::find(&host.config.dir, &host.programs, &state.stop));
        scope.spawn(move || activator.run(&host.control, &mut workers, &state.stop));
        watch.declare(activator, opening, begun).and_then(|()| watch.serve())
    })
}

/// The writer serves without them too.
fn define_procedures(host: &Host<'_>, activation: Option<&str>) {
    let session = &mut Reconnecting::new(&host.config.dir, None).within(Duration::from_secs(10));
    let dialect = host.programs.dialect();
    if activation.is_some()
        && let Err(error) = activation::forget_import(session, dialect)
    {
        tracing::warn!(%error, "cannot remove the import's replication; activating the volume tries again");
    }
    let mut defined = activation::define(session, dialect, activation);
    if defined.is_ok() && !retention::has_procedures(session, dialect) {
        defined = retention::define_procedures(session, dialect);
    }
    if let Err(error) = defined {
        tracing::warn!(%error, "cannot define Sixfold's procedures; on MariaDB, `mariadb-upgrade --force` repairs mysql.proc");
    }
}
