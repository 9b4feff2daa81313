//! Wishes carried out: decide, make durable, act, answer. Blocking; called from HTTP's worker threads.

mod failover;
mod idle_repair;
mod replicas;
mod threads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use registry::{
    AddGroup, ControlStatus, CreateVolume, DeleteVolume, Duty, Endpoints, GroupAdded, InstanceInfo,
    LimitVolume, NodeInfo, NodeRegistered, NodeRegistration, OpenVolume, Problem, ProblemCode,
    Rescue, Rescued, Topology, VolumeInfo, VolumeUse, WriterReady,
};
use tokio::sync::watch;
use types::{ClusterId, GroupId, MembershipEpoch, NodeId, SegmentId, VolumeId};

use crate::health::heartbeats::Heartbeats;
use crate::health::slow_nodes::Findings;
use crate::health::usage::{Accounts, Heard, live_bytes, milliseconds};
use crate::metrics::Gauges;
use crate::node_client::{self, Nodes};
use crate::policy::decide::{self, problem};
use crate::policy::endpoints;
use crate::policy::idle_repair::Caretaker;
use crate::policy::replace::{self, Health};
use crate::policy::volumes;
use crate::store::state::{
    Change, FormerRecord, GroupRecord, Loads, NodeRecord, State, VolumeRecord,
};
use crate::store::{Store, random_id};

/// A node not heard for this long is placed last.
const SILENT_AFTER: Duration = Duration::from_secs(10);
/// Nodes that live are heard within this time of a start.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// Volumes whose members change in one step of the store: etcd takes 128 records and 1.5 MiB.
const CHANGES_AT_ONCE: usize = 16;
/// Longest wait for a node that is to forget a copy.
const FORGET_TIMEOUT: Duration = Duration::from_secs(5);

/// The control plane's operations.
pub struct Service {
    inner: Mutex<Inner>,
    nodes: Arc<dyn Nodes>,
    caretaker: Option<Arc<dyn Caretaker>>,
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
    /// When each node was last heard, in this life of the process.
    heard: BTreeMap<NodeId, Instant>,
    /// When this life began: nobody is silent for longer.
    began: Instant,
    replace_after: Duration,
    instances: BTreeMap<String, Heard>,
    /// The newest epoch of each volume whose writer has declared that it works.
    declared: BTreeMap<VolumeId, u64>,
    accounts: Accounts,
    findings: Findings,
    heartbeats: Heartbeats,
    /// The closed volume that was cared for last.
    tended: VolumeId,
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
        self.store.commit(&changes)?;
        let news = changes.iter().any(|change| self.state.is_news(change));
        changes.into_iter().for_each(|change| self.state.apply(change));
        self.news = self.news.wrapping_add(u64::from(news));
        Ok(())
    }

    fn alive(&self) -> impl Fn(NodeId) -> bool + '_ {
        |node| self.heard.get(&node).is_some_and(|heard| heard.elapsed() < SILENT_AFTER)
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
            if heard.is_some() && silent < SILENT_AFTER {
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

    /// `present` and `joining`: places that each node has, and is to have.
    fn node_info(&self, node: &NodeRecord, present: &Loads, joining: &Loads) -> NodeInfo {
        let of = |loads: &Loads| loads.get(&node.name).copied().unwrap_or(0);
        NodeInfo {
            name: node.name,
            az: node.az,
            address: node.address.clone(),
            http: node.http.clone(),
            incarnation: node.incarnation,
            pid: node.pid,
            seen_ms_ago: self.heard.get(&node.name).map(|heard| milliseconds(heard.elapsed())),
            duty: node.duty,
            suspect_ms: self.findings.suspect(node.name, Instant::now()).map(milliseconds),
            segments: of(present),
            filling: of(joining),
            disk_full: self.findings.is_full(node.name),
        }
    }

    fn volume_info(&self, id: VolumeId) -> Result<VolumeInfo, Problem> {
        decide::find(&self.state, id).map(|volume| decide::volume_info(&self.state, volume))
    }

    fn node_infos(&self) -> Vec<NodeInfo> {
        let (mut present, mut joining) = (Loads::new(), Loads::new());
        for group in self.state.volumes.values().flat_map(VolumeRecord::all_groups) {
            let members = group.members.iter().map(|member| member.node);
            members.for_each(|node| *present.entry(node).or_default() += 1);
            let joins = group.joining.iter().map(|of| of.member.node);
            joins.for_each(|node| *joining.entry(node).or_default() += 1);
        }
        let nodes = self.state.nodes.values();
        nodes.map(|node| self.node_info(node, &present, &joining)).collect()
    }

    fn volume_use(&self, id: VolumeId) -> Result<VolumeUse, Problem> {
        let seen = |node| self.heard.get(&node).map(Instant::elapsed);
        if let Some(deleted) = self.state.deleted.get(&id) {
            let named = (id, deleted.name.clone(), true);
            return Ok(self.accounts.of(named, deleted.nodes.iter().copied(), None, seen));
        }
        let volume = decide::find(&self.state, id)?;
        let members = volume.all_groups().flat_map(GroupRecord::holders);
        let named = (id, volume.name.clone(), false);
        let live = live_bytes(volume, self.instances.values());
        Ok(self.accounts.of(named, members.map(|member| member.node), live, seen))
    }
}

impl Inner {
    /// Begins and gives up replacements, as nodes are and are meant to be.
    fn tend_members(&mut self) -> Result<(), Problem> {
        if self.is_deaf() {
            return Ok(());
        }
        let now = Instant::now();
        let found = |volume, node| self.findings.of(volume, node, now);
        let changes = {
            let health = self.health();
            replace::plan(&self.state, &replace::Nodes { health: &health, found: &found })
        };
        for change in &changes {
            if let Change::Volume(volume) = change {
                let joint = |group: &GroupRecord| {
                    let joins = group.joining.iter();
                    joins.map(|of| format!("{}/{}", group.id, of.member.node)).collect::<Vec<_>>()
                };
                let joint: Vec<String> = volume.groups.iter().flat_map(joint).collect();
                tracing::info!(volume = volume.name, ?joint, "places are handed over");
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
            store,
            state,
            news: random_id()? as u64,
            heard: BTreeMap::new(),
            began: Instant::now(),
            replace_after: patience.replace_after,
            findings: Findings::new(patience.replace_slow_after, Instant::now()),
            instances: BTreeMap::new(),
            declared: BTreeMap::new(),
            accounts: Accounts::new(),
            heartbeats: Heartbeats::new(Instant::now()),
            tended: VolumeId(0),
        };
        let service = Service {
            inner: Mutex::new(inner),
            nodes,
            caretaker,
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
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a decision that may give segments to nodes; not before it is known which of them live.
    fn place<T>(
        &self,
        decide: impl Fn(&Inner) -> Result<(T, Option<Change>), Problem>,
    ) -> Result<T, Problem> {
        loop {
            let mut inner = self.lock();
            let decided = decide(&inner);
            let rests_on_nodes = match &decided {
                Ok((_, change)) => change.is_some(),
                Err(problem) => problem.code == ProblemCode::TooFewNodes,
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
        self.gauges.nodes.set(count(inner.state.nodes.len()));
        self.gauges.volumes.set(count(inner.state.volumes.len()));
        self.gauges.unconfirmed.set(count(decide::unconfirmed(&inner.state).len()));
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

    pub(crate) fn register(&self, node: &NodeRegistration) -> Result<NodeRegistered, Problem> {
        let mut inner = self.lock();
        let heard = inner.heard.get(&node.name);
        let lives = heard.is_some_and(|heard| heard.elapsed() < HEARD_WITHIN);
        let changes = decide::register(&inner.state, node, lives)?;
        // A node tells of each new file of its log, too.
        let is_other = |known: &NodeRecord| known.pid != node.pid || known.address != node.address;
        let has_started = inner.state.nodes.get(&node.name).is_none_or(is_other);
        if has_started {
            tracing::info!(node = %node.name, az = %node.az, address = node.address, incarnation = %node.incarnation, "node registered");
        }
        inner.commit(changes)?;
        inner.heard.insert(node.name, Instant::now());
        inner.findings.note_room(node);
        inner.heartbeats.told(node.name, &node.writers, node.listens);
        if has_started {
            self.measure(&inner);
        }
        let (cluster, news) = (inner.state.cluster, inner.news);
        let segments = || decide::segments(&inner.state, node.name);
        let segments = (node.news != Some(news)).then(segments);
        let holds = node.holds.as_deref().unwrap_or_default();
        let deleted = volumes::to_drop(&inner.state, holds);
        if node.holds.is_some() {
            inner.accounts.note_held(node.name, holds);
        }
        Ok(NodeRegistered { cluster, news, segments, deleted })
    }

    /// Whether at least half of the nodes are heard that hold something. Others may have been switched off for good:
    /// nobody would hear them.
    pub(crate) fn hears_most(&self) -> bool {
        let inner = self.lock();
        let loads = inner.state.loads();
        let holds = |node: &NodeRecord| loads.is_empty() || loads.contains_key(&node.name);
        let nodes = inner.state.nodes.values();
        let there = nodes.filter(|node| node.duty != Duty::Lost && holds(node));
        let is_heard = |node: &&NodeRecord| {
            inner.heard.get(&node.name).is_some_and(|heard| heard.elapsed() < HEARD_WITHIN)
        };
        2 * there.clone().filter(is_heard).count() >= there.count()
    }

    pub(crate) fn topology(&self) -> Topology {
        let inner = self.lock();
        Topology { cluster: inner.state.cluster, nodes: inner.node_infos() }
    }

    pub(crate) fn volumes(&self) -> Vec<VolumeInfo> {
        let inner = self.lock();
        let volumes = inner.state.volumes.values();
        let mut infos: Vec<_> =
            volumes.map(|volume| decide::volume_info(&inner.state, volume)).collect();
        infos.sort_by(|a, b| a.name.cmp(&b.name));
        infos
    }

    pub(crate) fn volume(&self, id: VolumeId) -> Result<VolumeInfo, Problem> {
        self.lock().volume_info(id)
    }

    pub(crate) fn create_volume(&self, wish: &CreateVolume) -> Result<VolumeInfo, Problem> {
        let random =
            random_id().map_err(|error| problem(ProblemCode::Internal, format!("{error:#}")))?;
        let id =
            self.place(|inner| decide::create(&inner.state, wish, VolumeId(random), inner.fit()))?;
        self.create_segments(id);
        let mut inner = self.lock();
        if decide::find(&inner.state, id)?.groups.is_empty() {
            let change = decide::join_group(&inner.state, id, None)?;
            inner.commit(change.into_iter().collect())?;
            tracing::info!(volume = wish.name, %id, "volume created");
        }
        self.measure(&inner);
        inner.volume_info(id)
    }

    pub(crate) fn open(&self, id: VolumeId, wish: &OpenVolume) -> Result<VolumeInfo, Problem> {
        let mut inner = self.lock();
        let change = decide::open(&inner.state, id, wish)?;
        inner.commit(vec![change])?;
        self.gauges.opens.inc();
        inner.heartbeats.opened(id);
        inner.accounts.note_opened(id, &wish.instance);
        self.stir.send_replace(());
        let info = inner.volume_info(id)?;
        tracing::info!(
            volume = info.name,
            epoch = info.epoch,
            instance = wish.instance,
            "volume opened"
        );
        Ok(info)
    }

    pub(crate) fn ready(
        &self,
        id: VolumeId,
        report: &WriterReady,
        initialized: bool,
    ) -> Result<VolumeInfo, Problem> {
        let mut inner = self.lock();
        let change = decide::ready(&inner.state, id, report, initialized)?;
        inner.commit(vec![change])?;
        if initialized {
            inner.declared.insert(id, report.epoch);
            self.stir.send_replace(());
        }
        inner.volume_info(id)
    }

    pub(crate) fn add_group(&self, id: VolumeId, wish: &AddGroup) -> Result<GroupAdded, Problem> {
        self.place(|inner| Ok(((), decide::assign_group(&inner.state, id, wish, inner.fit())?)))?;
        self.create_segments(id);
        let mut inner = self.lock();
        let change = decide::join_group(&inner.state, id, Some(wish))?;
        inner.commit(change.into_iter().collect())?;
        self.gauges.groups_added.inc();
        self.measure(&inner);
        let info = inner.volume_info(id)?;
        let group = info.groups.last().cloned();
        let group =
            group.ok_or_else(|| problem(ProblemCode::Internal, "the group has vanished"))?;
        tracing::info!(
            volume = info.name,
            group = group.id,
            geometry = info.geometry_epoch,
            "group added"
        );
        Ok(GroupAdded { geometry_epoch: info.geometry_epoch, group })
    }

    /// Asks the members of a volume's pending group to hold it; returns when four do, or none is
    /// left to wait for. What they confirmed is noted; what is missing is tried again later.
    fn create_segments(&self, id: VolumeId) {
        let (cluster, orders) = {
            let inner = self.lock();
            let volume = inner.state.volumes.get(&id);
            let Some(group) = volume.and_then(|volume| volume.pending.as_ref()) else { return };
            (inner.state.cluster, node_client::orders(&inner.state, id, group))
        };
        let confirmed = node_client::create_at_quorum(&self.nodes, cluster, orders);
        self.note(id, confirmed);
    }

    fn note(&self, id: VolumeId, confirmed: Vec<node_client::Confirmed>) {
        let mut inner = self.lock();
        for one in confirmed {
            let noted =
                decide::confirm(&inner.state, id, one.group, &[(one.node, one.incarnation)])
                    .and_then(|change| inner.commit(change.into_iter().collect()));
            if let Err(problem) = noted {
                // The node holds it all the same; the retry asks again, which changes nothing there.
                tracing::warn!(volume = %id, group = one.group, node = %one.node, problem = problem.message, "confirmation not noted");
            }
        }
    }

    pub(crate) fn volume_use(&self, id: VolumeId) -> Result<VolumeUse, Problem> {
        self.lock().volume_use(id)
    }

    pub(crate) fn limit(&self, id: VolumeId, wish: &LimitVolume) -> Result<VolumeInfo, Problem> {
        let mut inner = self.lock();
        let changes = volumes::limit(&inner.state, id, wish.limit_bytes)?;
        inner.commit(changes)?;
        inner.volume_info(id)
    }

    pub(crate) fn delete(&self, id: VolumeId, wish: &DeleteVolume) -> Result<VolumeUse, Problem> {
        if !wish.force {
            // Whoever has it open must have had time to say so.
            let wait = self.lock().accounts.until_heard();
            std::thread::sleep(wait);
        }
        let mut inner = self.lock();
        let open = inner.accounts.open_by(id, inner.instances.values());
        let changes = volumes::delete(&inner.state, id, open, wish.force)?;
        if !changes.is_empty() {
            inner.commit(changes)?;
            self.gauges.deletions.inc();
            tracing::info!(volume = %id, forced = wish.force, "volume deleted");
        }
        self.measure(&inner);
        inner.volume_use(id)
    }

    pub(crate) fn endpoints(&self, id: VolumeId) -> Result<Endpoints, Problem> {
        let inner = self.lock();
        let volume = decide::find(&inner.state, id)?;
        let declared = inner.declared.get(&id).copied().unwrap_or(0);
        let heard = inner.instances.values().map(|(beat, at)| (beat, at.elapsed()));
        Ok(endpoints::endpoints(volume, declared, heard, inner.began.elapsed()))
    }

    pub(crate) fn set_duty(&self, name: &str, duty: Duty) -> Result<NodeInfo, Problem> {
        let invalid = |error: types::NameError| problem(ProblemCode::Invalid, error.to_string());
        let name: NodeId = name.parse().map_err(invalid)?;
        self.place(|inner| {
            Ok(((), replace::set_duty(&inner.state, name, duty, &inner.health())?))
        })?;
        tracing::info!(node = %name, ?duty, "duty set");
        let mut inner = self.lock();
        inner.tend_members()?;
        let node = inner.node_infos().into_iter().find(|node| node.name == name);
        node.ok_or_else(|| problem(ProblemCode::Internal, "the node has vanished"))
    }

    pub(crate) fn rescue(&self, id: VolumeId, wish: &Rescue) -> Result<Rescued, Problem> {
        let mut inner = self.lock();
        let (change, places) = replace::rescue(&inner.state, id, wish, &inner.health())?;
        inner.commit(change.into_iter().collect())?;
        if places > 0 {
            self.gauges.replaced.inc_by(places as u64);
            tracing::warn!(volume = %id, epoch = wish.epoch, places, "places of lost members are given to new nodes");
        }
        Ok(Rescued { places })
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

    fn retry_once(&self) {
        let (cluster, orders) = {
            let mut inner = self.lock();
            if let Err(problem) = inner.tend_members() {
                tracing::warn!(problem = problem.message, "members not tended to");
            }
            self.measure(&inner);
            let instances = inner.instances.values();
            self.gauges.of_volumes.show(&inner.state, &inner.accounts, instances);
            let alive = inner.alive();
            let missing = decide::unconfirmed(&inner.state).into_iter();
            let orders = missing.filter(|(_, _, node)| alive(*node));
            (inner.state.cluster, node_client::orders_for(&inner.state, orders))
        };
        // One that does not answer is asked for nothing more this time: others are waiting.
        let mut dumb = BTreeSet::new();
        for order in orders {
            let volume = order.place.volume;
            if dumb.contains(&order.node) {
                continue;
            }
            match node_client::create(&*self.nodes, cluster, &order) {
                Ok(confirmed) => self.note(volume, vec![confirmed]),
                Err(reason) => {
                    tracing::debug!(%volume, group = order.place.group, node = %order.node, reason, "segment not created yet");
                    dumb.insert(order.node);
                }
            }
        }
        self.forget_once(cluster, dumb);
    }

    /// Asks nodes to forget the copies whose places others have.
    fn forget_once(&self, cluster: ClusterId, mut dumb: BTreeSet<NodeId>) {
        let orders: Vec<_> = {
            let inner = self.lock();
            let alive = inner.alive();
            let order = |(volume, group, former): (VolumeId, u32, FormerRecord)| {
                let node = inner.state.nodes.get(&former.node).filter(|node| alive(node.name))?;
                Some((volume, group, former, node.address.clone()))
            };
            replace::forgets(&inner.state).into_iter().filter_map(order).collect()
        };
        for (volume, group, former, address) in orders {
            if dumb.contains(&former.node) {
                continue;
            }
            let segment = SegmentId { volume, group: GroupId(group) };
            let by = MembershipEpoch(former.by);
            let to = (former.node, address.as_str());
            match self.nodes.forget(cluster, to, FORGET_TIMEOUT, segment, by) {
                Ok(()) => {
                    let mut inner = self.lock();
                    let change = replace::forgotten(&inner.state, volume, group, &former);
                    if let Err(problem) = inner.commit(change.into_iter().collect()) {
                        tracing::warn!(problem = problem.message, "not noted");
                    }
                }
                Err(reason) => {
                    tracing::debug!(%segment, node = %former.node, reason, "copy not forgotten yet");
                    dumb.insert(former.node);
                }
            }
        }
    }
}

#[cfg(test)]
mod deaths;
