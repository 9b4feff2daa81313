//! A storage node's part in replication: a heartbeat to its control plane, and the sources and followers in the answer.
//!
//! While the control plane does not answer, they go on. The node listens for other regions only once it has a task.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use link::Party;
use prometheus_client::metrics::gauge::Gauge;
use registry::{Client, ControlClock, ReplicationHeartbeat, ReplicationTask};
use telemetry::Metrics;
use telemetry::jobs::REPLICATION;
use types::{NodeId, VolumeId};

use crate::follower::Follower;
use crate::source::backlog::Limits;
use crate::source::{Source, Surroundings, serve};
use crate::stream::Traffic;
use crate::{lock, spawn};

/// [`Config::hold_bytes`] unless said otherwise.
pub const HOLD_BYTES_DEFAULT: u64 = 10 << 30;
const HOLD_MEMORY_BYTES: usize = 4 << 20;
/// Between heartbeats that fail: with tasks, and without.
const RETRY_BUSY: Duration = Duration::from_millis(200);
const RETRY_IDLE: Duration = Duration::from_secs(2);
/// Connections from other regions at once, handshakes included.
const CONNECTIONS_MAX: usize = 256;

/// How a node replicates.
#[derive(Clone, Debug)]
pub struct Config {
    /// Its name.
    pub node: NodeId,
    /// Where it listens for other regions; port 0 takes any free one.
    pub listen: String,
    /// Where they reach it; port 0 stands for the one that it listens on.
    pub advertise: String,
    /// A directory for held log. It is emptied at startup.
    pub dir: PathBuf,
    /// The most log that it holds on disk for one region, compressed.
    pub hold_bytes: u64,
}

/// By the id of the global database.
type Sources = Arc<Mutex<BTreeMap<String, Arc<Source>>>>;

struct Agent {
    config: Config,
    around: Arc<Surroundings>,
    sources: Sources,
    followers: BTreeMap<VolumeId, Arc<Follower>>,
    beat: ReplicationHeartbeat,
    /// The control plane's last clock reading, and when it arrived.
    clock: Option<(ControlClock, Instant)>,
    /// The job's panics when its tasks were last ended.
    panics: u64,
    held_memory: Gauge,
    held_disk: Gauge,
}

/// Starts a node's agent, which reaches its own region's nodes as `party`. It runs until the process ends.
///
/// # Errors
/// When its thread cannot be started.
pub fn start(
    config: Config,
    control: Client,
    party: Party,
    metrics: &Metrics,
) -> anyhow::Result<()> {
    std::fs::remove_dir_all(&config.dir).ok(); // there is usually none
    let traffic = Traffic {
        sent: metrics.counter("replication_sent_bytes", "Compressed bytes sent to other regions"),
        received: metrics
            .counter("replication_received_bytes", "Compressed bytes received from other regions"),
    };
    let limits = Limits { memory_bytes: HOLD_MEMORY_BYTES, disk_bytes: config.hold_bytes };
    let (dir, serial) = (config.dir.clone(), AtomicU64::new(1));
    let beat = ReplicationHeartbeat {
        node: config.node,
        listen: None,
        advertise: None,
        problem: None,
        sources: Vec::new(),
        followers: Vec::new(),
    };
    let mut agent = Agent {
        config,
        around: Arc::new(Surroundings { control, party, dir, limits, traffic, serial }),
        sources: Sources::default(),
        followers: BTreeMap::new(),
        beat,
        clock: None,
        panics: 0,
        held_memory: metrics
            .gauge("replication_held_memory_bytes", "Log held in memory for other regions"),
        held_disk: metrics
            .gauge("replication_held_disk_bytes", "Log held on disk for other regions"),
    };
    spawn("replication", move || REPLICATION.repeat(|| agent.run()))
}

impl Agent {
    /// The threads share their state, so after a panic in any of them all tasks end, as they do with the process. No
    /// heartbeat is sent during the pause, so the control plane may give them to another node (rule X260).
    fn run(&mut self) {
        loop {
            if REPLICATION.panics() != self.panics {
                self.panics = REPLICATION.panics();
                self.end_tasks();
                std::thread::sleep(REPLICATION.pause());
            }
            let pause = REPLICATION.contain(|| self.turn());
            std::thread::park_timeout(pause.unwrap_or(RETRY_BUSY));
        }
    }

    fn end_tasks(&mut self) {
        lock(&self.sources).clear();
        std::mem::take(&mut self.followers).values().for_each(|follower| follower.stop());
        self.held_memory.set(0);
        self.held_disk.set(0);
    }

    /// One heartbeat; returns the time until the next.
    fn turn(&mut self) -> Duration {
        self.gather();
        let Ok(answer) = self.around.control.replication_heartbeat(&self.beat) else {
            let is_idle = self.beat.sources.is_empty() && self.followers.is_empty();
            return if is_idle { RETRY_IDLE } else { RETRY_BUSY };
        };
        self.clock = Some((answer.clock, Instant::now()));
        let was_listening = self.beat.listen.is_some();
        self.beat.problem = self.carry_out(&answer.tasks).err().map(|error| format!("{error:#}"));
        match was_listening == self.beat.listen.is_some() {
            true => Duration::from_millis(answer.again_in_ms),
            false => Duration::ZERO,
        }
    }

    fn gather(&mut self) {
        let sources: Vec<Arc<Source>> = lock(&self.sources).values().cloned().collect();
        let held: Vec<(usize, u64)> = sources.iter().map(|source| source.held()).collect();
        self.held_memory.set(held.iter().map(|held| held.0 as i64).sum());
        self.held_disk.set(held.iter().map(|held| held.1.cast_signed()).sum());
        self.beat.sources = sources.iter().map(|source| source.task.volume).collect();
        // The control plane read its clock before its answer arrived, so this is no later than the true moment.
        let translate = |moment: Instant| {
            let (clock, arrived) = self.clock?;
            let (later, earlier) = (
                moment.saturating_duration_since(arrived),
                arrived.saturating_duration_since(moment),
            );
            let micros = |span: Duration| i64::try_from(span.as_micros()).ok();
            let micros = clock.micros.checked_add(micros(later)? - micros(earlier)?)?;
            Some(ControlClock { micros, ..clock })
        };
        let report = |follower: &Arc<Follower>| {
            let (mut report, safe_before) = follower.report();
            report.safe_before = safe_before.and_then(translate);
            report
        };
        self.beat.followers = self.followers.values().map(report).collect();
    }

    fn carry_out(&mut self, tasks: &[ReplicationTask]) -> anyhow::Result<()> {
        let is_same = |a: &ReplicationTask, b: &ReplicationTask| {
            (&a.global, &a.term, a.volume) == (&b.global, &b.term, b.volume)
        };
        lock(&self.sources).retain(|_, source| {
            tasks.iter().any(|task| is_same(task, &source.task) && !task.send_to.is_empty())
        });
        self.followers.retain(|_, follower| {
            let task = tasks.iter().find(|task| is_same(task, &follower.task));
            let generation = task.and_then(|task| Some(task.follow.as_ref()?.generation));
            let stays = generation == Some(follower.generation());
            if !stays {
                follower.stop();
            }
            stays
        });
        for task in tasks {
            self.send(task)?;
            self.follow(task)?;
        }
        if !tasks.is_empty() && self.beat.listen.is_none() {
            self.listen()?;
        }
        Ok(())
    }

    fn send(&self, task: &ReplicationTask) -> anyhow::Result<()> {
        if task.send_to.is_empty() {
            return Ok(());
        }
        let known = lock(&self.sources).get(&task.global).cloned();
        let source = known.map_or_else(|| Source::start(task, &self.around), Ok)?;
        source.send_to(&task.send_to);
        lock(&self.sources).insert(task.global.clone(), source);
        Ok(())
    }

    fn follow(&mut self, task: &ReplicationTask) -> anyhow::Result<()> {
        let Some(follow) = &task.follow else { return Ok(()) };
        if let Some(follower) = self.followers.get(&task.volume) {
            follower.update(task, follow.clone());
            return Ok(());
        }
        let Surroundings { control, party, traffic, .. } = &*self.around;
        let node = (self.config.node, party.clone());
        let follower = Follower::start((task, follow), node, control.clone(), traffic.clone())?;
        self.followers.insert(task.volume, follower);
        Ok(())
    }

    fn listen(&mut self) -> anyhow::Result<()> {
        let Config { node, listen, advertise, .. } = &self.config;
        let listener = TcpListener::bind(listen).with_context(|| {
            format!("node {node} cannot listen on {listen}; free the port or change --replication-listen")
        })?;
        let bound = listener.local_addr()?;
        let advertise = match input::address::split(advertise) {
            Some((host, 0)) => input::address::join(host, bound.port()),
            _ => advertise.clone(),
        };
        let (sources, traffic) = (Arc::clone(&self.sources), self.around.traffic.clone());
        spawn("regions", move || REPLICATION.repeat(|| accept(&listener, &sources, &traffic)))?;
        tracing::info!(address = %bound, advertise, "listening for other regions");
        (self.beat.listen, self.beat.advertise) = (Some(bound.to_string()), Some(advertise));
        Ok(())
    }
}

fn accept(listener: &TcpListener, sources: &Sources, traffic: &Traffic) {
    let open = Arc::new(());
    for socket in listener.incoming() {
        let Some(socket) = socket.ok().filter(|_| Arc::strong_count(&open) <= CONNECTIONS_MAX)
        else {
            std::thread::sleep(RETRY_BUSY);
            continue;
        };
        let (sources, traffic, counted) = (Arc::clone(sources), traffic.clone(), Arc::clone(&open));
        let served = spawn("send", move || {
            if let Err(error) =
                serve(socket, &traffic, |global| lock(&sources).get(global).cloned())
            {
                tracing::debug!(error = format!("{error:#}"), "refused a follower");
            }
            drop(counted);
        });
        if let Err(error) = served {
            tracing::warn!(error = format!("{error:#}"), "cannot serve a follower");
        }
    }
}
