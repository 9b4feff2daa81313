//! Wishes carried out: decide, make durable, act, answer. Blocking; called from HTTP's worker threads.

mod backup;
mod clusters;
mod failover;
mod global;
mod health;
mod idle_repair;
mod nodes;
mod replicas;
mod rewind;
mod seal;
mod seed;
mod segments;
mod staleness;
mod suspend;
mod threads;
mod volumes;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use registry::{ControlStatus, InstanceInfo, NodeState, Problem, ProblemCode};
use tokio::sync::watch;
use types::{ClusterId, NodeId, VolumeId};

use crate::health::heartbeats::Heartbeats;
use crate::health::liveness::DOWN_AFTER;
use crate::health::node_starts::NodeStarts;
use crate::health::regions::Regions;
use crate::health::slow_nodes::Findings;
use crate::health::usage::{Accounts, Heard, milliseconds};
use crate::metrics::Gauges;
use crate::node_client::Nodes;
use crate::policy::backup::Archivers;
use crate::policy::groups;
use crate::policy::idle_repair::Caretaker;
use crate::policy::replace::{self, Health};
use crate::policy::staleness::Verification;
use crate::store::state::{Change, GroupRecord, State};
use crate::store::{CHANGES_AT_ONCE, Store, random_id};

/// Nodes that live are heard within this time of a start.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

/// The control plane's operations.
pub struct Service {
    inner: Mutex<Inner>,
    nodes: Arc<dyn Nodes>,
    caretaker: Option<Arc<dyn Caretaker>>,
    /// Where volumes are backed up.
    pub(crate) backup: Option<registry::BackupConfig>,
    threads: threads::Threads,
    stopping: AtomicBool,
    gauges: Gauges,
    /// Whoever waits for an order, or for a volume's endpoints to change, looks again.
    stir: watch::Sender<()>,
}

/// How long nodes may be silent or slow before they are replaced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    pub replace_after: Duration,
    pub replace_slow_after: Duration,
}

struct Inner {
    store: Store,
    state: State,
    /// Moves with every change; begins where no other life of this process was.
    news: u64,
    /// When each node was last heard with an open store, in this life of the process.
    heard: BTreeMap<NodeId, Instant>,
    starts: NodeStarts,
    observed: health::Observed,
    /// When this life began: nobody is silent for longer.
    began: Instant,
    replace_after: Duration,
    instances: BTreeMap<String, Heard>,
    /// The newest epoch of each volume whose writer has declared that it works.
    declared: BTreeMap<VolumeId, u64>,
    archivers: Archivers,
    /// The volumes of rewinds that are under way.
    rewinding: Vec<VolumeId>,
    suspensions: suspend::Suspensions,
    clones: crate::policy::seed::UnfinishedClones,
    accounts: Accounts,
    clusters: clusters::Clusters,
    findings: Findings,
    regions: Regions,
    heartbeats: Heartbeats,
    /// The closed volume that was cared for last.
    tended: VolumeId,
    /// Which volumes the nodes have confirmed in this term.
    verification: Verification,
    stale: Option<staleness::Stale>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Service")
    }
}

impl Inner {
    /// Makes changes durable, then believes them (rule C1).
    fn commit(&mut self, changes: Vec<Change>) -> Result<(), Problem> {
        if changes.is_empty() {
            return Ok(());
        }
        self.check_store()?;
        self.store.commit(&changes)?;
        let news = changes.iter().any(|change| self.state.is_news(change));
        changes.into_iter().for_each(|change| self.state.apply(change));
        self.news = self.news.wrapping_add(u64::from(news));
        Ok(())
    }

    fn alive(&self) -> impl Fn(NodeId) -> bool + '_ {
        |node| {
            self.heard.get(&node).is_some_and(|heard| heard.elapsed() < DOWN_AFTER)
                && self.starts.state(node, Instant::now()) != NodeState::Failing
        }
    }

    /// Whom something new is best given to: those that are heard, and quick.
    fn fit(&self) -> impl Fn(NodeId) -> bool + '_ {
        let health = self.health();
        move |node| health(node) == Health::Alive
    }

    fn health(&self) -> impl Fn(NodeId) -> Health + '_ {
        let now = Instant::now();
        move |node| {
            let heard = self.heard.get(&node).copied();
            let silent = heard.unwrap_or(self.began).elapsed();
            if self.alive()(node) {
                match (self.findings.is_full(node), self.findings.is_doubtful(node, now)) {
                    (true, _) => Health::Full,
                    (false, true) => Health::Doubtful,
                    (false, false) => Health::Alive,
                }
            } else if silent < self.replace_after || self.findings.is_vouched_for(node, now) {
                Health::Silent
            } else {
                Health::Lost
            }
        }
    }

    /// Begins and gives up replacements, as nodes are and are meant to be.
    fn tend_members(&mut self) -> Result<(), Problem> {
        if self.is_deaf() {
            return Ok(());
        }
        let now = Instant::now();
        let found = |volume, node| self.findings.of(volume, node, now);
        let mut changes = {
            let health = self.health();
            replace::plan(&self.state, &replace::Nodes { health: &health, found: &found })
        };
        changes.retain(
            |change| matches!(change, Change::Volume(volume) if self.is_current(volume.id)),
        );
        for change in &changes {
            if let Change::Volume(volume) = change {
                let joint = |group: &GroupRecord| {
                    let joins = group.joining.iter();
                    joins.map(|of| format!("{}/{}", group.id, of.member.node)).collect::<Vec<_>>()
                };
                let joint: Vec<String> = volume.groups.iter().flat_map(joint).collect();
                tracing::info!(volume = volume.name, ?joint, "member replacements changed");
            }
        }
        changes.chunks(CHANGES_AT_ONCE).try_for_each(|some| self.commit(some.to_vec()))
    }

    /// Whether nodes that live may not have been heard yet in this life.
    fn is_deaf(&self) -> bool {
        self.began.elapsed() < HEARD_WITHIN
            && self.state.nodes.keys().any(|node| !self.heard.contains_key(node))
    }
}

impl Service {
    /// Loads the store.
    pub(crate) fn new(
        store: Store,
        nodes: Arc<dyn Nodes>,
        caretaker: Option<Arc<dyn Caretaker>>,
        gauges: Gauges,
        patience: Patience,
    ) -> anyhow::Result<Service> {
        let state = store.load()?;
        let inner = Inner {
            clusters: clusters::Clusters::new(store.load_records()?),
            store,
            verification: Verification::new(&state),
            stale: None,
            state,
            news: random_id()? as u64,
            heard: BTreeMap::new(),
            starts: NodeStarts::default(),
            observed: health::Observed::default(),
            began: Instant::now(),
            replace_after: patience.replace_after,
            findings: Findings::new(patience.replace_slow_after, Instant::now()),
            instances: BTreeMap::new(),
            declared: BTreeMap::new(),
            regions: Regions::new(random_id()? as u64, Instant::now()),
            archivers: Archivers::new(Instant::now()),
            rewinding: Vec::new(),
            suspensions: suspend::Suspensions::default(),
            clones: crate::policy::seed::UnfinishedClones::default(),
            accounts: Accounts::new(),
            heartbeats: Heartbeats::new(Instant::now()),
            tended: VolumeId(0),
        };
        let service = Service {
            inner: Mutex::new(inner),
            nodes,
            caretaker,
            backup: None,
            threads: threads::Threads::default(),
            stopping: AtomicBool::new(false),
            stir: watch::Sender::new(()),
            gauges,
        };
        service.measure(&service.lock());
        Ok(service)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // State changes by whole records after they are durable, so it is whole even after a panic.
        env::lock(&self.inner)
    }

    /// Makes a decision that may give segments to nodes; not before it is known which of them live.
    fn place<T>(
        &self,
        decide: impl Fn(&Inner) -> Result<(T, Option<Change>), Problem>,
    ) -> Result<T, Problem> {
        loop {
            let mut inner = self.lock();
            inner.check_store()?;
            let decided = decide(&inner);
            let rests_on_nodes = match &decided {
                Ok((_, change)) => change.is_some(),
                // A mismatch is with what the nodes can replay, which an upgrade may have changed (rule C72).
                Err(problem) => {
                    matches!(problem.code, ProblemCode::TooFewNodes | ProblemCode::Mismatch)
                }
            };
            if !rests_on_nodes || !inner.is_deaf() {
                let (answer, change) = decided?;
                inner.commit(change.into_iter().collect())?;
                return Ok(answer);
            }
            drop(inner);
            std::thread::sleep(HEARD_WITHIN / 50);
        }
    }

    fn measure(&self, inner: &Inner) {
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.gauges.stale.set(i64::from(inner.check_store().is_err()));
        self.gauges.nodes.set(count(inner.state.nodes.len()));
        self.gauges.volumes.set(count(inner.state.volumes.len()));
        self.gauges.unconfirmed.set(count(groups::unconfirmed(&inner.state).len()));
        let groups = inner.state.volumes.values().flat_map(|volume| &volume.groups);
        self.gauges.joining.set(count(groups.map(|group| group.joining.len()).sum()));
        let (now, nodes) = (Instant::now(), inner.state.nodes.keys());
        let suspect = nodes.filter(|node| inner.findings.suspect(**node, now).is_some());
        self.gauges.suspect.set(count(suspect.count()));
    }

    pub(crate) fn refused(&self) {
        self.gauges.refusals.inc();
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.lock().state.cluster
    }

    pub(crate) fn status(&self) -> ControlStatus {
        let volumes = self.volumes();
        let inner = self.lock();
        let instances = inner.instances.values().map(|(heartbeat, heard)| InstanceInfo {
            heartbeat: heartbeat.clone(),
            seen_ms_ago: milliseconds(heard.elapsed()),
        });
        ControlStatus {
            cluster: inner.state.cluster,
            pid: std::process::id(),
            nodes: inner.node_infos(),
            volumes,
            instances: instances.collect(),
        }
    }
}

#[cfg(test)]
mod deaths;
