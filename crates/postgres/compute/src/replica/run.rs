//! A replica's life: attach, serve, and attach again when it has fallen out of everything.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use daemon::fitness;
use daemon::replica_supervision::{self as supervision, Outcome, ReplicaEngine, Served, Upstream};
use daemon::role::{Candidate, End};
use daemon::signals::{asked_to_stop, check_stop};
use pgwal::ControlFile;
use prometheus_client::metrics::gauge::Gauge;
use registry::InstanceState;
use registry::{InstanceRole, VolumeInfo, WriterSeen};
use seam::{Board, Mode};
use types::{Epoch, GroupId, VolumeId};

use crate::bootstrap::datadir::{Contents, Skeleton, laid_out_absent};
use crate::bootstrap::open::Volume;
use crate::bootstrap::progress::Opening;
use crate::cache::{Cache, CacheConfig, Limits, Log, VolumeView};
use crate::catalog::Catalog;
use crate::catalog::read::PageReader;
use crate::catalog::read::read_catalog;
use crate::daemon::host::Host;
use crate::replica::archive::Archive;
use crate::replica::feed::{self, Feed};
use crate::replica::found::Found;
use crate::replica::heartbeat::{Beating, Following, Pulse};
use crate::replica::hold::HoldWatch;
use crate::replica::lag::LagMeter;
use crate::replica::log::ReplicaLog;
use crate::replica::origin;
use crate::replica::promote::{self, Standby};
use crate::replica::requests::ReplicaOffice;
use crate::replica::settings::StandbySettings;
use crate::replica::upstream::{PRIMARY, write_primary};
use crate::replica::view::{ReplicaView, Whereabouts};
use crate::server::client_probe::ClientProbe;
use crate::server::directories;
use crate::server::process::{CannotStart, Server, ask};

/// Bytes that a replica writes until it is ready.
const ROOM_TO_ATTACH: u64 = 40 << 20;
/// Between looks at the server, the writer, and what was heard.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Until the writer's settings are compared, and again when they could not be.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Longest orderly shutdown.
const STOP_LIMIT: Duration = Duration::from_secs(30);
/// A server that starts and hears of no writer for so long is given up. If there is no other replica, writes wait for that.
const STARTS_ALONE: Duration = Duration::from_secs(2);

/// Runs a replica until it is asked to stop, or has been the writer.
///
/// # Errors
/// When it may not attach, or cannot on this host.
pub fn run(host: &Host<'_>, volume: VolumeId, lag: &Gauge) -> anyhow::Result<End> {
    supervision::run(&Replica { host, volume, lag }, volume)
}

/// PostgreSQL's side of a replica's life.
struct Replica<'a> {
    host: &'a Host<'a>,
    volume: VolumeId,
    lag: &'a Gauge,
}

impl ReplicaEngine for Replica<'_> {
    type Position = Following;

    fn host(&self) -> &impl Candidate {
        self.host
    }

    fn end_server(&self) -> anyhow::Result<()> {
        let Some(mut server) = Server::running(&self.host.server)? else { return Ok(()) };
        server.end(Board::open(&self.host.instance).ok())
    }

    fn make_space(&self) -> anyhow::Result<()> {
        directories::make_room(&self.host.config.dir, ROOM_TO_ATTACH)
    }

    fn follows_volume(&self) -> bool {
        feed::is_wanted(self.host)
    }

    fn attach(
        &self,
        upstream: Upstream,
        pulse: &Arc<Pulse>,
        beating: Beating,
    ) -> anyhow::Result<Outcome> {
        attach(self.host, self.volume, upstream, pulse, beating, self.lag)
    }

    fn is_failed_start(error: &anyhow::Error) -> bool {
        error.is::<CannotStart>()
    }
}

/// Attaches, and serves until something ends that.
fn attach(
    host: &Host<'_>,
    volume: VolumeId,
    upstream: Upstream,
    pulse: &Arc<Pulse>,
    beating: Beating,
    lag: &Gauge,
) -> anyhow::Result<Outcome> {
    let begun = Instant::now();
    let Found { volume, laid, catalog, control, wal, least, from } = match &upstream {
        Upstream::Writer(relay) => Found::at_writer(host, volume, pulse, relay)?,
        Upstream::Volume => Found::in_volume(host, volume, pulse)?,
    };
    let segment_size = control.wal_segment_size;
    let board = Board::create(&host.instance, Mode::Follow, segment_size.into())
        .map_err(|error| anyhow!("{error}"))?;
    board.note_replayed(from.0);
    let party = host.party(&volume);
    let floor = Arc::new(AtomicU64::new(from.0));
    let whereabouts = Whereabouts::new(&volume, board, Arc::clone(&floor), party.clone());
    let whereabouts = Arc::new(whereabouts);
    let log = Arc::new(ReplicaLog::new(board, host.server.clone(), floor));
    pulse.follow(Following { log: Arc::clone(&log), whereabouts: Arc::clone(&whereabouts) });
    beating.hurry();
    let catalog = catalog.map_or_else(|| self::catalog(host, &volume, &whereabouts, &laid), Ok)?;
    let storage = (Arc::clone(&whereabouts), party.clone());
    let settings = StandbySettings::follow(host, &catalog, &least, storage.clone())?;
    let feed = Arc::new(Feed::new(host, storage, Arc::clone(&log), &control));
    let relay = match upstream {
        Upstream::Writer(relay) => {
            write_primary(&host.server.pgdata(), host.config.name.as_str(), &relay)?;
            relay
        }
        Upstream::Volume => feed.start(host).map(|()| String::new())?,
    };
    lay_out(host, &laid, &catalog, (&control, wal), &settings)?;
    let watching = super::activation::watch(host, &whereabouts, party.clone())?;
    let storage = (party.clone(), Arc::clone(&whereabouts) as Arc<dyn VolumeView>);
    crate::needs::stored::follow(storage, Arc::downgrade(&watching))?;
    let archive = Arc::new(Archive {
        whereabouts: Arc::clone(&whereabouts),
        party: party.clone(),
        board,
        pgdata: host.server.pgdata(),
        system_id: control.system_id,
        segment_size,
        given: Mutex::default(),
        missed: Mutex::default(),
        own: OnceLock::new(),
    });
    let office = ReplicaOffice { board, archive: Arc::clone(&archive) };
    let fed = Arc::clone(&feed);
    let view = ReplicaView::new(whereabouts, party.clone(), catalog).with_skipping(&host.instance);
    let cache = Cache::start(
        CacheConfig {
            instance: host.instance,
            board,
            party,
            limits: Limits {
                cache_size: host.config.cache_size,
                cache_limit: host.config.cache_limit,
            },
            evict_everything: host.config.evict_everything,
        },
        Arc::new(view) as Arc<dyn VolumeView>,
        Arc::clone(&log) as Arc<dyn Log>,
        Box::new(move |request| fed.answer(&request).unwrap_or_else(|| office.answer(request))),
    )?;
    pulse.set(|beat| beat.set_state(InstanceState::Starting));
    let mut server = Server::start(&host.server, InstanceRole::Replica)?;
    pulse.set(|beat| beat.pid = Some(server.pid()));
    let holding = HoldWatch::start(host, pulse, &archive)?;
    let watch = Watch {
        host,
        pulse,
        cache: &cache,
        archive: &archive,
        feed: &feed,
        log: &log,
        settings: &settings,
    };
    let end = watch.serve(&mut server, &relay, || {
        tracing::info!("attached in {} ms", begun.elapsed().as_millis());
        beating.hurry();
        let meter = LagMeter::start_with(
            Arc::clone(pulse),
            Arc::clone(&log),
            Some(Arc::clone(&feed)),
            lag.clone(),
        )?;
        Ok((meter, crate::prewarm::follow::start(host, &cache, volume.id)?))
    });
    drop(holding);
    let outcome = match end {
        Ok(Served::Opened((volume, opening))) => {
            drop(watching);
            let standby = Standby { server, cache, board, log, archive, feed, settings };
            return promote::go_on(host, standby, (pulse, beating), volume, opening)
                .map(Outcome::Ended);
        }
        Ok(Served::Over(outcome)) => Ok(outcome),
        Err(error) => Err(error),
    };
    if !matches!(outcome, Ok(Outcome::Stopped)) {
        server.finish(board);
    }
    feed.stop();
    outcome
}

/// The catalog as of the checkpoint; SLRU pages go to the directory at once.
fn catalog(
    host: &Host<'_>,
    volume: &VolumeInfo,
    whereabouts: &Whereabouts,
    laid: &Skeleton,
) -> anyhow::Result<Catalog> {
    let at = whereabouts.catalog_at().map_err(|why| anyhow!("cannot read the catalog: {why}"))?;
    let mut reader = PageReader::new(host.party(volume), whereabouts.addresses());
    let groups = volume.groups.iter().map(|group| GroupId(group.id));
    let empty = Catalog::new(volume.group_bytes, groups);
    let slru = &mut |slru, page, content: &bytes::Bytes| laid.slru_page(slru, page, content);
    Ok(read_catalog(&mut reader, &at, empty, slru)?.0)
}

fn lay_out(
    host: &Host<'_>,
    laid: &Skeleton,
    catalog: &Catalog,
    (control, wal): (&ControlFile, Vec<(String, Vec<u8>)>),
    settings: &StandbySettings,
) -> anyhow::Result<()> {
    let (configuration, auto) = settings.files(PRIMARY);
    let contents = Contents {
        control: control.encode(),
        wal,
        histories: Vec::new(),
        configuration,
        auto_configuration: auto,
        authentication: host.authentication()?,
        signal: "standby.signal",
    };
    // A restartpoint writes these pages, and must find their space on a full disk.
    laid.reach(control.checkpoint_copy.next_xid, false)?;
    laid.finish(catalog, &contents, &mut laid_out_absent(&host.instance))?;
    host.prepare_start(catalog)
}

/// What is looked at while a replica serves.
struct Watch<'a> {
    host: &'a Host<'a>,
    pulse: &'a Pulse,
    cache: &'a Cache,
    archive: &'a Archive,
    feed: &'a Feed,
    log: &'a ReplicaLog,
    settings: &'a StandbySettings,
}

impl Watch<'_> {
    /// Watches the server until it is asked to stop or has to be thrown away. `ready` is called once it
    /// answers queries; what that gives is kept until the end.
    fn serve<T>(
        &self,
        server: &mut Server,
        relay: &str,
        ready: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<Served<(Volume, Opening)>> {
        let (host, pulse) = (self.host, self.pulse);
        let mut writer = Followed {
            relay: relay.to_owned(),
            epoch: None,
            ask_at: Instant::now() + ASK_AGAIN,
            asked: Arc::default(),
        };
        let (mut fallen, mut followed) = (None, Instant::now());
        let started = server.wait_ready(Duration::MAX, &mut |server| {
            check_stop()?;
            fallen = self.look(server, &mut writer)?;
            if self.pulse.writer().is_some() || self.feed.is_running() {
                followed = Instant::now();
            } else if followed.elapsed() > STARTS_ALONE {
                // It may wait for what only a writer logs. Once it is given up, it can be made the writer.
                fallen = Some("the writer was lost before this replica became ready".to_owned());
            }
            if fallen.is_some() { bail!("fallen behind") } else { Ok(()) }
        });
        if let Some(reason) = fallen {
            return Ok(Served::Over(Outcome::Discarded(reason)));
        }
        started?;
        let _kept = ready()?;

        crate::pools::admit(registry::InstanceRole::Replica);

        tracing::info!(port = host.config.port, pid = server.pid(), "ready for queries");
        directories::sweep_later(&host.config.dir)?;
        let probe = ClientProbe::new(&host.server, server.pid());
        supervision::serve(&mut ReadyStandby { watch: self, server, writer, probe }, host, pulse)
    }

    /// Follows the writer where it has gone; why the replica cannot go on, if it cannot.
    fn look(&self, server: &Server, writer: &mut Followed) -> anyhow::Result<Option<String>> {
        self.cache.show(&self.host.metrics, &self.host.config.dir);
        self.host.reload_if_asked(server);
        self.settings.refresh(self.host, server)?;
        let ready = self.pulse.writer().filter(|now| now.is_ready());
        let is_wanted = feed::is_wanted(self.host);
        if is_wanted && !self.feed.is_running() {
            tracing::info!("following the volume instead of a writer");
            self.feed.start(self.host)?;
            server.reload()?;
            writer.relay.clear();
        }
        if self.feed.is_running() {
            if let Some(setting) = self.settings.exceeded(self.feed.take_least()) {
                return Ok(Some(format!("the writer was started with a higher {setting}")));
            }
            let is_reached = |now: &WriterSeen| self.feed.has_reached(Epoch(now.epoch));
            if is_wanted || !ready.as_ref().is_some_and(is_reached) {
                return Ok(self.fallen_or(self.feed.stuck()));
            }
            self.feed.stop();
        }
        if let Some(now) = ready {
            if now.relay != writer.relay {
                tracing::info!(relay = now.relay, "following a new writer");
                let name = self.host.config.name.as_str();
                write_primary(&self.host.server.pgdata(), name, &now.relay)?;
                server.reload()?;
                writer.relay = now.relay;
                // Another one is asked, whatever became of the question to the one before.
                writer.asked = Arc::default();
            }
            let is_asked = Arc::strong_count(&writer.asked) > 1;
            if writer.epoch != Some(now.epoch) && writer.ask_at <= Instant::now() && !is_asked {
                match self.outgrown(writer) {
                    Ok(None) => writer.epoch = Some(now.epoch),
                    Ok(Some(setting)) => {
                        return Ok(Some(format!("the writer was started with a higher {setting}")));
                    }
                    // The one starts, or the other is no writer any more.
                    Err(error) => {
                        tracing::debug!(error = format!("{error:#}"), "settings not compared");
                        writer.ask_at = Instant::now() + ASK_AGAIN;
                    }
                }
            }
        }
        Ok(self.fallen_or(self.archive.stuck()))
    }

    /// Why the replica cannot go on. WAL that it lacks is no reason while a query keeps its replay from getting there.
    fn fallen_or(&self, lacks_wal: Option<String>) -> Option<String> {
        let is_due = |_: &String| !self.pulse.hold().is_some_and(|hold| hold.is_held_up());
        self.pulse.fallen().or(lacks_wal.filter(is_due))
    }

    /// A setting that the writer has more of than the server: its replay pauses then.
    fn outgrown(&self, writer: &Followed) -> anyhow::Result<Option<String>> {
        let (relay, server) = (writer.relay.clone(), self.host.server.clone());
        let asked = Arc::clone(&writer.asked);
        let question = move || {
            let _until_then = asked;
            origin::exceeded(&mut origin::connect(&relay)?, &server.worker().limits()?)
        };
        let until = Instant::now() + ASK_AGAIN;
        let wanted = || self.pulse.called().is_some() || asked_to_stop();
        ask(question, &|| wanted() || Instant::now() > until)
    }
}

/// PostgreSQL as [`supervision::serve`] sees it.
struct ReadyStandby<'a> {
    watch: &'a Watch<'a>,
    server: &'a mut Server,
    writer: Followed,
    probe: ClientProbe,
}

impl supervision::Standby for ReadyStandby<'_> {
    type Opened = (Volume, Opening);

    fn watch(&mut self) -> Option<String> {
        if self.server.ended_within(LOOK_EVERY) {
            return Some(format!("PostgreSQL exited unexpectedly ({})", self.server.verdict()));
        }
        let symptom = if self.watch.log.hangs() {
            "no reply to health checks and no WAL replay"
        } else {
            self.probe.look(self.server)?
        };
        Some(format!("PostgreSQL is hung: {symptom}"))
    }

    fn follow(&mut self) -> anyhow::Result<Option<String>> {
        let reason = self.watch.look(self.server, &mut self.writer)?;
        Ok(reason.or_else(|| fitness::restart_reason(self.server.pid())))
    }

    fn open_volume(&mut self, epoch: u64) -> anyhow::Result<(Volume, Opening)> {
        promote::open(self.watch.host, self.watch.pulse.volume(), epoch)
    }

    fn shut_down(&mut self) -> anyhow::Result<()> {
        tracing::info!("stopping PostgreSQL");
        crate::pools::drain();
        self.server.stop_fast()?;
        if !self.server.ended_within(STOP_LIMIT) {
            tracing::warn!("PostgreSQL did not shut down in time; killing it");
            self.server.kill();
        }
        Ok(())
    }
}

/// The writer that is followed.
struct Followed {
    /// Where it is reached.
    relay: String,
    /// The epoch in which it was last found to have no larger settings.
    epoch: Option<u64>,
    /// Not before.
    ask_at: Instant,
    /// Shared with a question that it has not answered yet: each takes one of its sessions.
    asked: Arc<()>,
}
