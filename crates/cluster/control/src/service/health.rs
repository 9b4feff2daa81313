//! The health of nodes and volumes: gathers what is known, has it judged, and remembers the clusters' stalls.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::{
    Document, Health, InstanceRole, InstanceState, NodeFailure, NodeHealth, NodeState,
    ObservedCluster, Problem, ProblemCode, VolumeHealth,
};
use runtime::Age as _;
use types::{COPIES, NodeId, VolumeId};

use super::{Inner, Service};
use crate::error::problem;
use crate::health::liveness::STALE_AFTER;
use crate::health::usage;
use crate::policy::clusters::status::show_failed_starts;
use crate::policy::clusters::{Fleet, waiting};
use crate::policy::global;
use crate::policy::stalls::{self, Facts, Storage, Watch, WriterNeed};
use crate::store::records::RecordChange;
use crate::store::state::VolumeRecord;

/// Instances, agents and routers find a new leader within this time.
const FOUND_WITHIN: Duration = Duration::from_secs(2);
/// A stalled cluster has a document here, so that the next leader begins with what this one knew.
const STALLS: &str = "control/stalls/";

fn stall_key(volume: VolumeId) -> String {
    format!("{STALLS}{volume}")
}

impl Inner {
    fn node_health(&self, node: NodeId, now: Instant) -> NodeHealth {
        let mut health = self.starts.health(node, now);
        if health.state == NodeState::Up && self.findings.is_full(node) {
            health.state = NodeState::Full;
        } else if health.state == NodeState::Up && self.findings.suspect(node, now).is_some() {
            health.state = NodeState::Suspect;
        }
        health
    }

    fn is_new_leader(&self) -> bool {
        let has_all = self.listed_nodes().all(|node| self.heard.contains_key(&node.name));
        self.began.age() < if has_all { FOUND_WITHIN } else { STALE_AFTER }
    }

    fn watch(&self, fleet: &Fleet<'_>, volume: VolumeId) -> Watch {
        if let Some((watch, _)) = self.observed.volumes.get(&volume) {
            return watch.clone();
        }
        let stored = fleet.records.documents.get(&stall_key(volume));
        Watch::resume(stored.and_then(|stored| serde_json::from_value(stored.value.clone()).ok()))
    }

    /// Adds the stall of the cluster's volume, if it has one, or else that no instance starts.
    pub(super) fn with_stall(
        &self,
        fleet: &Fleet<'_>,
        mut status: ObservedCluster,
    ) -> ObservedCluster {
        let volume = fleet.volume(&status.cluster);
        if let Some(stall) = volume.and_then(|volume| self.watch(fleet, volume.id).stall) {
            stalls::show(&stall, &mut status);
        }
        show_failed_starts(fleet, &mut status);
        status
    }

    fn stall_facts<'a>(&'a self, fleet: &Fleet<'_>, volume: &'a VolumeRecord) -> Facts<'a> {
        let heard = volume.writer.as_ref().and_then(|writer| self.instances.get(writer));
        let beat = heard.filter(|(_, at)| at.age() < STALE_AFTER).map(|(beat, _)| beat);
        let current = (volume.id, volume.epoch, InstanceRole::Writer, InstanceState::Ready);
        let is_rebooting = self.clusters.delays_failover(&volume.name);
        let cluster = self.clusters.of_volume(&volume.name);
        let view = global::of_volume(&self.state, volume.id).map(|record| self.view(record));
        Facts {
            volume,
            cluster,
            writer: beat
                .filter(|beat| (beat.volume, beat.epoch, beat.role, beat.state()) == current),
            need: cluster.map_or(WriterNeed::Met, |cluster| {
                waiting::writer_need(fleet, cluster, is_rebooting)
            }),
            live_bytes: usage::live_bytes(volume, self.instances.of(volume.id)),
            is_suspended: self.suspensions.is_suspended(volume.id),
            exceeds_rpo_limit: view.is_some_and(|view| {
                view.rpo_limit().is_some_and(|limit| view.rpo().is_none_or(|rpo| rpo > limit))
            }),
        }
    }

    /// Judges every volume but the unfinished ones (rule C81).
    fn observe_volumes(&mut self) {
        let (fleet, is_new_leader) = (self.fleet(), self.is_new_leader());
        let state = |node: &NodeId| (*node, self.node_health(*node, fleet.now).state);
        let storage = Storage {
            nodes: self.state.nodes.keys().map(state).collect(),
            rebuilding: self.accounts.rebuilding().clone(),
        };
        let mut volumes = BTreeMap::new();
        let finished = self.state.volumes.values().filter(|it| !registry::is_unfinished(&it.name));
        for volume in finished.filter(|volume| !volume.groups.is_empty()) {
            let (facts, mut watch) =
                (self.stall_facts(&fleet, volume), self.watch(&fleet, volume.id));
            let (missing, before) = (
                stalls::missing_copies(&storage, &facts, &self.state.volumes),
                watch.stall.clone(),
            );
            watch.observe(stalls::judge(&facts, &missing), is_new_leader, fleet.now);
            match &watch.stall {
                same if *same == before => {}
                Some(stall) => tracing::warn!(volume = volume.name, "{}", stall.message),
                None => tracing::info!(volume = volume.name, "writes are possible again"),
            }
            volumes.insert(volume.id, (watch, missing));
        }
        self.observed.volumes = volumes;
    }

    /// The changes that make the documents match the clusters' stalls.
    fn stall_changes(&self) -> Vec<RecordChange> {
        let fleet = self.fleet();
        let volumes = fleet.records.clusters.values().filter_map(|cluster| fleet.volume(cluster));
        let stalled = volumes.filter_map(|volume| {
            let stall = self.observed.volumes.get(&volume.id)?.0.stall.as_ref()?;
            Some((stall_key(volume.id), serde_json::to_value(stall).ok()?))
        });
        let stalled: BTreeMap<_, _> = stalled.collect();
        let documents = &fleet.records.documents;
        let stored = documents.range(STALLS.to_owned()..).map(|(key, _)| key);
        let stored = stored.take_while(|key| key.starts_with(STALLS));
        let ended = stored.filter(|key| !stalled.contains_key(*key)).cloned();
        let mut changes: Vec<_> = ended.map(RecordChange::RemoveDocument).collect();
        for (key, value) in stalled {
            // The message may change every second, while a process restarts.
            let known = documents.get(&key);
            if known.is_none_or(|known| known.value["cause"] != value["cause"]) {
                let version = known.map_or(1, |known| known.version.wrapping_add(1).max(1));
                changes.push(RecordChange::Document(Document { key, version, value }));
            }
        }
        changes
    }
}

impl Service {
    pub(super) fn observe_once(&self) {
        let mut inner = self.lock();
        if inner.check_store().is_err() {
            return;
        }
        inner.observe_volumes();
        if let Err(Problem { message, .. }) = inner.record_dependencies() {
            tracing::warn!(
                problem = message,
                "cannot record which volumes need a backup; will retry"
            );
        }
        let failing = inner.fitness_report().into_iter();
        let failing = failing.filter(|it| it.is_unfit || it.refuses_connections).count();
        self.gauges.unfit.set(i64::try_from(failing).unwrap_or(i64::MAX));
        if let Err(Problem { message, .. }) = inner.expire_fitness() {
            tracing::warn!(problem = message, "cannot forget what hosts lacked; will retry");
        }
        let mut changes = inner.stall_changes();
        // The rest follows at the next looks.
        changes.truncate(registry::DOCUMENT_WRITES_MAX);
        if let Err(Problem { message, .. }) = inner.commit_records(changes) {
            tracing::warn!(
                problem = message,
                "cannot record which clusters are stalled; will retry"
            );
        }
    }

    pub(crate) fn node_failed(&self, name: &str, failure: &NodeFailure) -> Result<(), Problem> {
        let invalid = |error: types::NameError| problem(ProblemCode::Invalid, error.to_string());
        let (node, now): (NodeId, _) = (name.parse().map_err(invalid)?, runtime::now());
        let starts = &mut self.lock().starts;
        let before = starts.health(node, now).last_error;
        starts.failed(node, failure, now);
        let error = starts.health(node, now).last_error;
        if error != before {
            tracing::warn!(%node, error, "node has failed");
        }
        Ok(())
    }

    pub(crate) fn health_report(&self) -> Health {
        let inner = self.lock();
        let (fleet, observed) = (inner.fleet(), &inner.observed);
        let mut health = Health::default();
        health.version = Some(env!("CARGO_PKG_VERSION").to_owned());
        health.is_new_leader = inner.is_new_leader();
        health.fitness = inner.fitness_report();
        health.caches_in_memory = inner.heartbeats.caches_in_memory.iter().cloned().collect();
        health.dependencies = inner.dependencies();
        let registered = &inner.state.nodes;
        let others = inner.starts.failing(fleet.now).filter(|node| !registered.contains_key(node));
        let nodes = inner.listed_nodes().map(|node| node.name).chain(others);
        let with_engines = |node| {
            let mut health = inner.node_health(node, fleet.now);
            health.engines = registered.get(&node).map(|record| record.engines().to_vec());
            health.unbuildable = inner.unbuildable.get(&node).cloned().unwrap_or_default();
            health
        };
        health.nodes = nodes.map(with_engines).collect();
        for (name, volume) in &fleet.volumes {
            if let Some((watch, missing)) = observed.volumes.get(&volume.id) {
                let copies = COPIES.saturating_sub(missing.len());
                health.volumes.push(VolumeHealth::new(
                    (*name).to_owned(),
                    copies,
                    watch.stall.clone(),
                ));
            }
        }
        for cluster in fleet.records.clusters.values() {
            let volume = fleet.volume(cluster);
            let obstacle = match volume.and_then(|volume| observed.volumes.get(&volume.id)) {
                Some((_, missing)) => stalls::lost_quorum(missing),
                None => observed.creation_problems.get(&cluster.name).cloned(),
            };
            for mut waiting in waiting::reasons(&fleet, cluster, obstacle.as_deref()) {
                let instance = waiting.instance.as_deref().and_then(|name| cluster.instance(name));
                let report =
                    instance.and_then(|instance| inner.heartbeats.replay(&instance.process));
                if let Some(obstacle) = report.and_then(|report| report.obstacle.as_ref()) {
                    waiting.reason =
                        format!("{}; {}; {}", waiting.reason, obstacle.reason, obstacle.remedy);
                }
                health.waiting.push(waiting);
            }
        }
        health
    }
}
