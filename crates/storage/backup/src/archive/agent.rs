//! A storage node's part in backup: a heartbeat to the control plane, and one thread for each volume in the answer.
//!
//! The threads are never joined; an archiver may end at any moment. While the control plane does not answer, they
//! go on.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use link::Party;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use registry::{ArchiverStatus, BackupConfig, BackupHeartbeat, Client};
use telemetry::Metrics;
use types::{NodeId, VolumeId};

use super::archiver::{Archiver, SURVEY_EVERY, Settings};
use crate::bucket::Store;
use crate::engine::Engine;
use crate::source::LiveCluster;
use crate::time::Time;
use crate::verification::Verification;

const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// The same while the cluster has no backup location.
const HEARTBEAT_WHILE_OFF: Duration = Duration::from_secs(5);
/// Between a failure and the next generation.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// Between two reads of the last drill's result.
const VERIFICATION_EVERY: Duration = Duration::from_secs(10);

struct Agent {
    node: NodeId,
    control: Client,
    party: Party,
    engine: Engine,
    volumes: Gauge,
    lag_seconds: Gauge,
    lag_bytes: Gauge,
    uploaded_bytes: Counter,
    log_bytes: Counter,
    gaps: Counter,
    errors: Counter,
    verify_age_seconds: Gauge,
    verify_failed: Gauge,
}

/// One volume's thread.
struct Worker {
    config: BackupConfig,
    stop: AtomicBool,
    state: Mutex<State>,
}

#[derive(Clone)]
struct State {
    status: ArchiverStatus,
    /// The last restorable moment, or else when the worker began.
    latest: Time,
    /// When the last drill passed, or else when the backup began.
    verified: Time,
    verify_failed: bool,
    /// A volume that a rewind has set aside gets no new moments, and no drills.
    is_set_aside: bool,
}

impl Worker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts the agent of storage node `node`, which reaches other nodes as `party`. It runs until the process ends.
///
/// # Errors
/// When its thread cannot be started.
pub fn start(
    node: NodeId,
    control: Client,
    party: Party,
    engine: Engine,
    metrics: &Metrics,
) -> anyhow::Result<()> {
    let agent = Arc::new(Agent {
        node,
        control,
        party,
        engine,
        volumes: metrics.gauge("backup_volumes", "Volumes that this node backs up"),
        lag_seconds: metrics
            .gauge("backup_lag_seconds", "Age of the latest restorable time, worst volume"),
        lag_bytes: metrics.gauge("backup_lag_bytes", "Durable log not yet archived, worst volume"),
        uploaded_bytes: metrics.counter("backup_uploaded_bytes", "Bytes written to the bucket"),
        log_bytes: metrics.counter("backup_log_bytes", "Bytes of log archived"),
        gaps: metrics.counter("backup_gaps", "Times that log was lost before it was archived"),
        errors: metrics.counter("backup_errors", "Archiver restarts after a failure"),
        verify_age_seconds: metrics
            .gauge("backup_verify_age_seconds", "Time since a restore drill passed, worst volume"),
        verify_failed: metrics
            .gauge("backup_verify_failed", "Volumes whose last restore drill failed"),
    });
    let thread = thread::Builder::new().name("backup".to_owned());
    thread.spawn(move || agent.run()).map(drop).context("cannot start the backup thread")
}

impl Agent {
    fn run(self: Arc<Agent>) {
        let mut workers: BTreeMap<VolumeId, Arc<Worker>> = BTreeMap::new();
        loop {
            let states: Vec<_> = workers.values().map(|worker| worker.state().clone()).collect();
            self.measure(&states);
            let archivers = states.into_iter().map(|state| state.status).collect();
            let heartbeat = BackupHeartbeat { node: self.node, archivers };
            let Ok(answer) = self.control.backup_heartbeat(&heartbeat) else {
                thread::sleep(HEARTBEAT_EVERY);
                continue;
            };
            workers.retain(|volume, worker| {
                let stays = answer.volumes.contains(volume)
                    && answer.config.as_ref() == Some(&worker.config);
                worker.stop.store(!stays, Ordering::Relaxed);
                stays
            });
            let Some(config) = answer.config else {
                thread::sleep(HEARTBEAT_WHILE_OFF);
                continue;
            };
            for volume in answer.volumes {
                if !workers.contains_key(&volume) {
                    workers.extend(self.spawn(volume, &config).map(|worker| (volume, worker)));
                }
            }
            thread::sleep(HEARTBEAT_EVERY);
        }
    }

    fn measure(&self, states: &[State]) {
        let in_use = || states.iter().filter(|state| !state.is_set_aside);
        let age = |oldest: Option<Time>| oldest.map_or(0, |time| Time::now().since(time).as_secs());
        let bytes = states.iter().map(|state| state.status.lag_bytes);
        self.volumes.set(states.len() as i64);
        self.lag_seconds.set(age(in_use().map(|state| state.latest).min()).cast_signed());
        self.verify_age_seconds.set(age(in_use().map(|state| state.verified).min()).cast_signed());
        self.verify_failed.set(in_use().filter(|state| state.verify_failed).count() as i64);
        self.lag_bytes.set(bytes.max().unwrap_or(0).cast_signed());
    }

    fn spawn(self: &Arc<Agent>, volume: VolumeId, config: &BackupConfig) -> Option<Arc<Worker>> {
        let state = Mutex::new(State {
            status: ArchiverStatus::new(volume, self.node),
            latest: Time::now(),
            verified: Time::now(),
            verify_failed: false,
            is_set_aside: false,
        });
        let worker = Arc::new(Worker { config: config.clone(), stop: false.into(), state });
        let (agent, own) = (Arc::clone(self), Arc::clone(&worker));
        let work = move || {
            while let Err(error) = agent.archive(volume, &own) {
                let error = format!("{error:#}");
                agent.errors.inc();
                own.state().status.image_bytes = None;
                if own.state().status.problem.replace(error.clone()).is_none() {
                    tracing::warn!(%volume, error, "backup interrupted; retrying");
                }
                thread::sleep(RESTART_AFTER);
            }
        };
        tracing::info!(%volume, url = config.url, "backing up volume");
        let spawned = thread::Builder::new().name("archiver".to_owned()).spawn(work);
        spawned.inspect_err(|error| tracing::error!(%error, "cannot start an archiver")).ok()?;
        Some(worker)
    }

    /// One generation; it ends without an error only when it was told to stop.
    fn archive(&self, volume: VolumeId, worker: &Worker) -> anyhow::Result<()> {
        let is_stopped = || worker.stop.load(Ordering::Relaxed);
        if is_stopped() {
            return Ok(());
        }
        let bucket = Store::create(&worker.config.url.parse().map_err(anyhow::Error::msg)?)?;
        let cluster = LiveCluster::new(self.control.clone(), self.party.clone(), volume);
        let settings = Settings::new(Duration::from_secs(worker.config.retention_seconds));
        let random = RandomState::new().hash_one(volume) as u32;
        let mut archiver = Archiver::start(&bucket, cluster, self.engine, settings, random)?;
        let mut looked: Option<Instant> = None;
        while !is_stopped() {
            if looked.is_none_or(|at| at.elapsed() >= VERIFICATION_EVERY) {
                looked = Some(Instant::now());
                if let Ok(last) = Verification::read(&bucket, volume) {
                    let (last, mut state) = (last.unwrap_or_default(), worker.state());
                    state.verified = last.passed.unwrap_or(archiver.index().created);
                    state.verify_failed = last.error.is_some();
                }
            }
            let is_busy = archiver.step()?;
            let progress = &mut archiver.progress;
            self.uploaded_bytes.inc_by(std::mem::take(&mut progress.uploaded_bytes));
            self.log_bytes.inc_by(std::mem::take(&mut progress.log_bytes));
            self.gaps.inc_by(std::mem::take(&mut progress.gaps));
            {
                let State { status, latest, is_set_aside, .. } = &mut *worker.state();
                *is_set_aside = registry::is_set_aside(&archiver.index().name);
                status.unannounced_in = archiver.progress.unannounced_in;
                let archived = archiver.index().images.last().map(|image| image.end);
                status.lag_bytes =
                    archived.map_or(0, |end| archiver.durable().0.saturating_sub(end.0));
                status.image_bytes = archiver.image_progress();
                status.problem.clone_from(&archiver.progress.problem);
                *latest = archiver.index().latest_time().unwrap_or(*latest);
            }
            if !is_busy {
                thread::sleep(SURVEY_EVERY);
            }
        }
        Ok(())
    }
}
