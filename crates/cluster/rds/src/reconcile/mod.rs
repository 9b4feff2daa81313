//! The reconciler: finishes the work that requests have recorded, also after a crash (rule A3), and records events.
//!
//! Each turn reads the records and starts one step for each that needs one. A step runs on its own thread, may be
//! repeated, and decides from the records alone.

mod backups;
mod claims;
mod copies;
mod differences;
mod observer;
mod operations;
mod rename;
mod snapshots;
mod stalls;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use admin::backups::ClusterBackup;
use registry::ClusterStatus;

use self::claims::Claims;
use self::observer::Observer;
use crate::model::notes::Operation;
use crate::model::snapshots::Status;
use crate::model::{self, events, groups, state};
use crate::{Api, Result};

const IDLE_TURN: Duration = Duration::from_secs(2);
const BUSY_TURN: Duration = Duration::from_millis(300);
const EXPIRE_EVERY: Duration = Duration::from_secs(3600);
/// Steps of one kind that run at a time.
const STEPS_MAX: usize = 8;
/// After a failure, a step waits this long times the number of its failures, at most ten times.
const BACKOFF: Duration = Duration::from_secs(2);

/// Ends the reconciler's wait early.
#[derive(Default)]
pub(crate) struct Wakeup {
    rung: Mutex<bool>,
    bell: Condvar,
}

impl Wakeup {
    pub fn ring(&self) {
        *self.rung.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.bell.notify_one();
    }

    fn wait(&self, timeout: Duration) {
        let rung = self.rung.lock().unwrap_or_else(PoisonError::into_inner);
        let woken = self.bell.wait_timeout_while(rung, timeout, |rung| !*rung);
        *woken.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}

/// The steps taken for one record.
#[derive(Default)]
struct Job {
    running: Option<JoinHandle<anyhow::Result<()>>>,
    failures: u32,
    retry_at: Option<Instant>,
}

/// The jobs of one kind, by record.
#[derive(Default)]
struct Jobs(BTreeMap<String, Job>);

impl Jobs {
    /// Notes the outcome of finished steps. Records must be read after this, so that they show what those did.
    fn collect(&mut self) {
        for (key, job) in &mut self.0 {
            let Some(thread) = job.running.take_if(|thread| thread.is_finished()) else { continue };
            let outcome =
                thread.join().unwrap_or_else(|_| Err(anyhow::anyhow!("the step panicked")));
            if let Err(error) = outcome {
                tracing::warn!(key, "will retry: {error:#}");
                let is_passing = operations::is_passing(&error);
                job.failures += u32::from(!is_passing);
                job.retry_at = Some(Instant::now() + BACKOFF * job.failures.clamp(1, 10));
            }
        }
    }

    fn is_running(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|job| job.running.is_some())
    }

    /// Starts a step, which is given the number of earlier failures, unless one is running or it is too early.
    fn start(&mut self, key: &str, step: impl FnOnce(u32) -> anyhow::Result<()> + Send + 'static) {
        let has_room = self.0.values().filter(|job| job.running.is_some()).count() < STEPS_MAX;
        let job = self.0.entry(key.to_owned()).or_default();
        if has_room && job.running.is_none() && job.retry_at.is_none_or(|at| at <= Instant::now()) {
            let failures = job.failures;
            job.running =
                std::thread::Builder::new().name("step".into()).spawn(move || step(failures)).ok();
        }
    }

    fn keep(&mut self, keys: &[String]) {
        self.0.retain(|key, job| job.running.is_some() || keys.contains(key));
    }
}

#[derive(Default)]
struct Reconciler {
    operations: Jobs,
    snapshots: Jobs,
    backups: Jobs,
    claims: Claims,
    observer: Observer,
    expired: Option<Instant>,
}

pub(crate) fn run(api: &Arc<Api>) {
    let (mut reconciler, mut problem) = (Reconciler::default(), None);
    loop {
        let outcome = reconciler.turn(api).err();
        if let Some(error) = outcome.as_ref().filter(|_| outcome != problem) {
            tracing::warn!(%error, "cannot reconcile; retrying");
        }
        problem = outcome;
        let is_idle = reconciler.operations.0.is_empty() && reconciler.snapshots.0.is_empty();
        api.wakeup.wait(if is_idle || problem.is_some() { IDLE_TURN } else { BUSY_TURN });
    }
}

impl Reconciler {
    fn turn(&mut self, api: &Arc<Api>) -> Result<()> {
        self.operations.collect();
        self.snapshots.collect();
        self.backups.collect();
        let control = &api.control;
        let begun = Instant::now();
        // First, so that it covers the clusters' states if the leader is new.
        let health = control.health().inspect_err(|_| self.observer.miss(begun))?;
        let clusters = control.clusters()?;
        self.observer.observe(control, &clusters, &control.topology()?.nodes, &health);
        let claimed = [self.start_backups(api)?, self.start_snapshots(api)?].concat();
        self.start_operations(api, &clusters, claimed)?;
        let all = clusters.iter().map(|status| &status.cluster);
        groups::reconcile(control, all.filter(|it| !state::is_being_removed(it)))?;
        if self.expired.is_none_or(|at| at.elapsed() > EXPIRE_EVERY) {
            events::expire(control)?;
            self.expired = Some(Instant::now());
        }
        Ok(())
    }

    /// Returns the keys of the claims that it needs.
    fn start_backups(&mut self, api: &Arc<Api>) -> Result<Vec<String>> {
        let mut keys = Vec::new();
        for marked in ClusterBackup::marked(&api.control, backups::FOLDER)? {
            let key = marked.key().replace('/', ".");
            if self.claims.hold(api, &key)? {
                let api = Arc::clone(api);
                self.backups.start(&key, move |failures| backups::step(&api, &marked, failures));
            }
            keys.push(key);
        }
        self.backups.keep(&keys);
        Ok(keys)
    }

    /// `keys` has those of the claims that other jobs need.
    fn start_operations(
        &mut self,
        api: &Arc<Api>,
        clusters: &[ClusterStatus],
        mut keys: Vec<String>,
    ) -> Result<()> {
        for cluster in clusters.iter().map(|status| &status.cluster) {
            let Some(operation) = Operation::of(cluster) else { continue };
            let key = cluster.id.to_string();
            if self.claims.hold(api, &key)? && !self.operations.is_running(&key) {
                let (api, cluster) = (Arc::clone(api), cluster.clone());
                self.operations.start(&key, move |failures| {
                    operations::step(&api, &cluster, &operation, failures)
                });
            }
            keys.push(key);
        }
        self.operations.keep(&keys);
        self.claims.release_others(api, &keys)
    }

    /// Returns the keys of the claims that it needs. Only a copy has one.
    fn start_snapshots(&mut self, api: &Arc<Api>) -> Result<Vec<String>> {
        let mut keys = Vec::new();
        for snapshot in model::snapshots::all(&api.control)? {
            if matches!(snapshot.value.status, Status::Creating | Status::Deleting) {
                let (api, key) = (Arc::clone(api), snapshot.key.replace('/', "."));
                if snapshot.value.source.is_none() || self.claims.hold(&api, &key)? {
                    self.snapshots
                        .start(&key, move |failures| snapshots::step(&api, snapshot, failures));
                }
                keys.push(key);
            }
        }
        self.snapshots.keep(&keys);
        Ok(keys)
    }
}
