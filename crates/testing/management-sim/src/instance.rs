//! An engine for the real daemon. The daemon's code decides on roles, sends heartbeats and runs its watchdogs; this starts and
//! stops a model server for it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use daemon::claims::ClaimedSessions;
use daemon::lifecycle::{self, Edition};
use daemon::maintenance::{self, Command, Fenced, Parts, Writer};
use daemon::replica_supervision::{self, Outcome, ReplicaEngine, Served, Standby, Upstream};
use daemon::role::{self, Candidate, End};
use daemon::signals::{asked_to_stop, check_stop};
use daemon::writer_supervision::{self, StopReason, WriterServer};
use daemon::{ComputeConfig, HeartbeatThread, Position, ReplicaHeartbeat, StartupProgress};
use registry::{
    Activation, ActivationReport, Client, EngineVersion, InstanceHeartbeat, InstanceRole,
    InstanceState, Parameters, VolumeInfo,
};
use runtime::simulation::{self, Process};
use runtime::thread::JoinHandle;
use runtime::{Age as _, lock};
use types::{Epoch, GroupId, Lsn, VolumeId};
use volume::{Positions, VolumeState};

use crate::database::Server;
use crate::storage;
use crate::world::{STORAGE_HOST, one_in, own_process, reaches, sleep_ms, spawn, world};

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long the real checks take to find that a server hangs, and that it accepts no connection.
const HUNG_AFTER: Duration = Duration::from_secs(3);
const DEAF_AFTER: Duration = Duration::from_secs(10);
const UNANSWERED_AFTER: Duration = Duration::from_millis(1_500);
const STOP_LIMIT: Duration = Duration::from_secs(60);

pub struct Daemon {
    pub config: ComputeConfig,
    pub control: Client,
    /// Those that a new server starts with. The agent changes them.
    pub parameters: Arc<Mutex<Parameters>>,
    pub forwards_writes: bool,
    pub claims: Arc<ClaimedSessions>,
}

impl Candidate for Daemon {
    fn config(&self) -> &ComputeConfig {
        &self.config
    }

    fn control(&self) -> &Client {
        &self.control
    }

    fn introduction(&self, role: InstanceRole, volume: VolumeId) -> InstanceHeartbeat {
        InstanceHeartbeat {
            data_dir: self.config.dir.display().to_string(),
            ..self.config.introduction(role, volume)
        }
    }
}

impl Daemon {
    /// Starts a server, which takes no clients yet. It is sometimes slow.
    fn start_server(&self, volume: VolumeId) -> anyhow::Result<RunningServer> {
        let daemon = own_process();
        let process = Process::new(&format!("{}-server", self.config.name), &daemon.host());
        let server = Server {
            process,
            daemon,
            volume,
            epoch: None,
            serving_since: None,
            parameters: lock(&self.parameters).clone(),
            forwards_writes: self.forwards_writes,
            is_deaf: false,
            ignores_stop: false,
            refuses_commits: false,
            awaits_name: false,
            frozen_for: None,
            claims: Arc::clone(&self.claims),
            runners: BTreeMap::new(),
        };
        world().servers.insert(self.config.endpoint(), server);
        let running = RunningServer { process, unwell_since: None };
        sleep_ms(if one_in(10) { 1_000..8_000 } else { 100..600 });
        ensure!(process.is_alive(), "the server exited while it started");
        Ok(running)
    }

    /// Opens the volume from this epoch. Returns the new one.
    fn open(
        &self,
        volume: VolumeId,
        from: u64,
        epoch_given: impl Fn(u64),
    ) -> anyhow::Result<VolumeInfo> {
        let opened = volume::open::epoch::next_epoch(
            &self.control,
            volume,
            self.config.name.as_str(),
            Some(from),
            &asked_to_stop,
        )?;
        epoch_given(opened.epoch);
        sleep_ms(5..100);
        while !reaches(STORAGE_HOST) {
            check_stop()?;
            runtime::sleep(LOOK_EVERY);
        }
        ensure!(
            storage::seal(volume, opened.epoch),
            Fenced::Succeeded("a newer epoch is sealed".to_owned())
        );
        Ok(opened)
    }
}

impl Edition for Daemon {
    fn host(&self) -> &impl Candidate {
        self
    }

    fn last_volume(&self) -> Option<VolumeId> {
        None
    }

    fn find_volume(&mut self) -> anyhow::Result<VolumeInfo> {
        self.end_server()?;
        Ok(lifecycle::look_up(self, &EngineVersion::default())?.volume)
    }

    fn write(&self, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<End> {
        let mut progress = StartupProgress::begin(self, volume, begun)?;
        let opened = self.open(volume.id, volume.epoch, |epoch| progress.set_epoch(epoch))?;
        let threads = WriterThreads::start(self, &opened)?;
        progress.hand_over();
        threads.serve(self.start_server(volume.id))
    }

    fn follow(&self, volume: VolumeId) -> anyhow::Result<End> {
        replica_supervision::run(self, volume)
    }
}

/// A server that this daemon has started. It is killed when this is dropped.
struct RunningServer {
    process: Process,
    unwell_since: Option<Instant>,
}

impl RunningServer {
    fn change(&self, change: impl FnOnce(&mut Server)) {
        world().server(self.process).map(change).ok(); // its exit is noticed elsewhere
    }

    fn hang(&mut self) -> Option<&'static str> {
        let is_deaf = world().server(self.process).is_ok_and(|server| server.is_deaf);
        let (limit, symptom) = match (self.process.is_running(), is_deaf) {
            (false, _) => (HUNG_AFTER, "no reply to health checks"),
            (true, true) => (DEAF_AFTER, "it accepts no connections"),
            (true, false) => {
                self.unwell_since = None;
                return None;
            }
        };
        (self.unwell_since.get_or_insert_with(runtime::now).age() > limit).then_some(symptom)
    }

    fn shut_down(&self, check: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
        sleep_ms(0..300);
        self.change(|server| server.serving_since = None);
        sleep_ms(20..1_000);
        let begun = runtime::now();
        while world().server(self.process).is_ok_and(|server| server.ignores_stop) {
            check()?;
            ensure!(begun.age() < STOP_LIMIT, "the server did not stop");
            runtime::sleep(LOOK_EVERY);
        }
        self.process.kill();
        Ok(())
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.process.kill();
    }
}

/// A writer in one epoch, as the real maintenance threads see it.
struct WriterState {
    control: Client,
    volume: VolumeState,
    beat: Mutex<InstanceHeartbeat>,
    fenced: Mutex<Option<Fenced>>,
    geometry_epoch: AtomicU64,
    news: AtomicU64,
    memberships: Mutex<BTreeMap<u32, u64>>,
    retire: AtomicBool,
    stop: AtomicBool,
}

impl Writer for WriterState {
    fn parts(&self) -> Parts<'_> {
        Parts {
            control: &self.control,
            state: &self.volume,
            geometry_epoch: &self.geometry_epoch,
            news: &self.news,
            memberships: &self.memberships,
            retire: &self.retire,
            stop: &self.stop,
        }
    }

    fn describe(&self) -> InstanceHeartbeat {
        lock(&self.beat).clone()
    }

    fn after_heartbeat(&self) {
        let server = lock(&self.beat).pid.and_then(Process::with_id);
        if let Some(process) = server
            && let Ok(server) = world().server(process)
        {
            server.refuses_commits = daemon::green::is_replaced();
            server.awaits_name = daemon::green::awaits_name();
        }
    }

    fn order(&self, _: Command) {}

    fn fence(&self, reason: Fenced) {
        lock(&self.fenced).get_or_insert(reason);
    }

    fn live_bytes(&self) -> u64 {
        0
    }

    fn limit(&self) -> u64 {
        u64::MAX
    }

    fn set_limit(&self, _: Option<u64>) {}

    fn set_full(&self, _: bool) {}

    fn wants_group(&self) -> bool {
        false
    }

    fn has_group(&self, _: GroupId) -> bool {
        true
    }
}

impl WriterState {
    /// Takes the place of the thread that ships the log.
    fn talk_to_nodes(&self) {
        let mut answered = runtime::now();
        while !self.stop.load(SeqCst) {
            match storage::confirm(self.volume.volume(), self.volume.epoch().0) {
                Some(true) => {
                    answered = runtime::now();
                    self.volume.confirm(answered);
                }
                Some(false) => {
                    self.fence(Fenced::Succeeded("the nodes have a newer epoch".to_owned()))
                }
                None => {}
            }
            self.volume.set_unanswered(answered.age() > UNANSWERED_AFTER);
            runtime::sleep(2 * LOOK_EVERY);
        }
    }

    fn report_activation(&self) {
        let report = ActivationReport::new(self.volume.epoch().0, Activation::default());
        while !self.stop.load(SeqCst) {
            self.control.report_activation(self.volume.volume(), &report).ok();
            sleep_ms(1_500..2_500);
        }
    }
}

struct WriterThreads {
    state: Arc<WriterState>,
    maintenance: JoinHandle<()>,
}

impl WriterThreads {
    fn start(daemon: &Daemon, volume: &VolumeInfo) -> anyhow::Result<WriterThreads> {
        let state = Arc::new(WriterState {
            control: daemon.control.clone(),
            volume: VolumeState::new(volume.id, Epoch(volume.epoch), Positions::default()),
            beat: Mutex::new(
                daemon
                    .introduction(InstanceRole::Writer, volume.id)
                    .with_state(InstanceState::Starting),
            ),
            fenced: Mutex::default(),
            geometry_epoch: volume.geometry_epoch.into(),
            news: AtomicU64::default(),
            memberships: Mutex::default(),
            retire: AtomicBool::default(),
            stop: AtomicBool::default(),
        });
        for work in [WriterState::talk_to_nodes, WriterState::report_activation] {
            let state = Arc::clone(&state);
            spawn(move || work(&state));
        }
        let shared = Arc::clone(&state);
        let maintenance = runtime::thread::spawn("maintenance", move || {
            maintenance::run(&*shared);
            maintenance::heartbeat(&*shared);
        })?;
        Ok(WriterThreads { state, maintenance })
    }

    /// Has the server write until its role ends, and then ends these threads.
    fn serve(self, server: anyhow::Result<RunningServer>) -> anyhow::Result<End> {
        let state = &*self.state;
        let end = server.and_then(|server| {
            lock(&state.beat).pid = Some(server.process.id());
            server.change(|server| {
                server.epoch = Some(state.volume.epoch().0);
                server.refuses_commits = daemon::green::is_replaced();
                server.awaits_name = daemon::green::awaits_name();
                server.serving_since.get_or_insert_with(simulation::time);
            });
            let mut writer = SupervisedWriter { state, server };
            writer_supervision::declare_ready(&writer, &state.control, state.volume.volume(), 1)?;
            writer_supervision::supervise(&mut writer)
        });
        lock(&state.beat).set_state(InstanceState::Stopped);
        state.stop.store(true, SeqCst);
        self.maintenance.join().expect("no panic is survived");
        end
    }
}

struct SupervisedWriter<'a> {
    state: &'a WriterState,
    server: RunningServer,
}

impl WriterServer for SupervisedWriter<'_> {
    const NAME: &'static str = "the server";

    fn epoch(&self) -> u64 {
        self.state.volume.epoch().0
    }

    fn set_state(&self, state: InstanceState) {
        lock(&self.state.beat).set_state(state);
    }

    fn watch(&mut self) -> Option<String> {
        runtime::sleep(LOOK_EVERY);
        (!self.server.process.is_alive()).then(|| "it was killed".to_owned())
    }

    fn check(&self) -> anyhow::Result<()> {
        lock(&self.state.fenced).clone().map_or(Ok(()), |fenced| Err(fenced.into()))
    }

    fn hang(&mut self) -> Option<&'static str> {
        self.server.hang()
    }

    fn is_to_retire(&self) -> bool {
        self.state.retire.load(SeqCst)
    }

    fn is_lease_over(&self) -> bool {
        self.state.volume.lease_is_over()
    }

    fn is_unanswered(&self) -> bool {
        self.state.volume.is_unanswered()
    }

    fn durable(&self) -> Lsn {
        Lsn::ZERO
    }

    fn has_served_consumers(&self, _: Lsn) -> bool {
        one_in(3)
    }

    fn shut_down(&mut self, _: StopReason) -> anyhow::Result<()> {
        self.server.shut_down(|| self.check())
    }
}

/// A model replica is never behind.
pub struct CaughtUp;

impl Position for CaughtUp {
    fn replayed(&self) -> Lsn {
        Lsn::ZERO
    }

    fn read_point(&self) -> Lsn {
        Lsn::ZERO
    }

    fn learn(&self, _: &VolumeInfo) {}
}

impl ReplicaEngine for Daemon {
    type Position = CaughtUp;

    fn host(&self) -> &impl Candidate {
        self
    }

    fn end_server(&self) -> anyhow::Result<()> {
        world()
            .servers
            .get(&self.config.endpoint())
            .into_iter()
            .for_each(|server| server.process.kill());
        Ok(())
    }

    fn make_space(&self) -> anyhow::Result<()> {
        Ok(())
    }

    fn follows_volume(&self) -> bool {
        daemon::region::is_secondary()
    }

    fn attach(
        &self,
        _: Upstream,
        heartbeat: &Arc<ReplicaHeartbeat<CaughtUp>>,
        sender: HeartbeatThread<CaughtUp>,
    ) -> anyhow::Result<Outcome> {
        heartbeat.follow(CaughtUp);
        heartbeat.set(|beat| beat.set_state(InstanceState::Starting));
        let server = self.start_server(heartbeat.volume())?;
        heartbeat.set(|beat| beat.pid = Some(server.process.id()));
        server.change(|server| server.serving_since = Some(simulation::time()));
        sender.hurry();
        let mut standby = ReadyStandby { daemon: self, heartbeat, server };
        let opened = match replica_supervision::serve(&mut standby, self, heartbeat)? {
            Served::Opened(opened) => opened,
            Served::Over(outcome) => return Ok(outcome),
        };
        replica_supervision::announce_promotion(heartbeat, &sender);
        sleep_ms(10..300);
        let threads = standby
            .server
            .process
            .is_running()
            .then(|| WriterThreads::start(self, &opened))
            .transpose()?;
        sender.hand_over();
        let Some(threads) = threads else {
            return Ok(Outcome::Ended(End::free(InstanceState::Idle, opened.epoch)));
        };
        sleep_ms(10..200);
        threads.serve(Ok(standby.server)).map(Outcome::Ended)
    }

    fn is_failed_start(_: &anyhow::Error) -> bool {
        false
    }
}

struct ReadyStandby<'a> {
    daemon: &'a Daemon,
    heartbeat: &'a ReplicaHeartbeat<CaughtUp>,
    server: RunningServer,
}

impl Standby for ReadyStandby<'_> {
    type Opened = VolumeInfo;

    fn watch(&mut self) -> Option<String> {
        runtime::sleep(LOOK_EVERY);
        let symptom =
            if self.server.process.is_alive() { self.server.hang()? } else { "it was killed" };
        Some(symptom.to_owned())
    }

    fn follow(&mut self) -> anyhow::Result<Option<String>> {
        Ok(self.heartbeat.fallen())
    }

    fn open_volume(&mut self, epoch: u64) -> anyhow::Result<VolumeInfo> {
        let volume = role::read(self.daemon, self.heartbeat.volume())?;
        if volume.epoch != epoch {
            bail!("epoch {} is already open", volume.epoch);
        }
        self.daemon.open(volume.id, epoch, |_| ())
    }

    fn shut_down(&mut self) -> anyhow::Result<()> {
        self.server.shut_down(|| Ok(())).ok(); // it is killed then
        Ok(())
    }
}
