//! Storage nodes: their heartbeats, their state as operators set it, the list of them.

use std::time::Instant;

use registry::{
    Duty, EngineVersion, MetadataSummary, NodeHeartbeatAnswer, NodeInfo, NodeRegistered,
    NodeRegistration, NodeReport, NodeState, Problem, ProblemCode, Topology, TopologyWithKeys,
};
use types::NodeId;

use super::{HEARD_WITHIN, Inner, Service};
use crate::error::problem;
use crate::health::usage::milliseconds;
use crate::policy::{encryption, registration, replace, staleness, views, volumes};
use crate::store::state::{Loads, NodeRecord, VolumeRecord};

impl Inner {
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

    pub(super) fn node_infos(&self) -> Vec<NodeInfo> {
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
}

impl Service {
    /// [`Service::register`], with the node's report on encryption.
    pub(crate) fn node_heartbeat(
        &self,
        report: &NodeReport,
    ) -> Result<NodeHeartbeatAnswer, Problem> {
        let beat = &report.heartbeat;
        encryption::admit(&self.lock().state, &beat.node, beat.encryption.as_ref())?;
        let answer = self.register(&beat.node, beat.summary.as_ref(), report.engines.as_deref())?;
        let mut inner = self.lock();
        inner.unbuildable.insert(beat.node.name, report.unbuildable.clone());
        inner.accounts.note_free(beat.node.name, report.free_bytes);
        let change = beat
            .encryption
            .iter()
            .filter_map(|it| encryption::record(&inner.state, &beat.node, it));
        let changes = change.collect();
        inner.commit(changes).map(|()| answer)
    }

    pub(crate) fn register(
        &self,
        node: &NodeRegistration,
        summary: Option<&MetadataSummary>,
        engines: Option<&[EngineVersion]>,
    ) -> Result<NodeHeartbeatAnswer, Problem> {
        let mut inner = self.lock();
        if let Some(summary) = summary {
            inner.compare(node, summary);
        }
        inner.check_store()?;
        let heard = inner.heard.get(&node.name);
        let lives = heard.is_some_and(|heard| heard.elapsed() < HEARD_WITHIN)
            || inner.starts.state(node.name, Instant::now()) == NodeState::Starting;
        let changes =
            registration::register(&inner.state, node, summary.is_some(), engines, lives)?;
        // A node tells of each new file of its log, too.
        let is_other = |known: &NodeRecord| known.pid != node.pid || known.address != node.address;
        let has_started = inner.state.nodes.get(&node.name).is_none_or(is_other);
        if has_started {
            tracing::info!(node = %node.name, az = %node.az, address = node.address, incarnation = %node.incarnation, "node registered");
        }
        inner.commit(changes)?;
        // A node registers before it opens its store (rule C80). Those without a summary are taken at their word.
        let is_open = node.holds.is_some() || summary.is_none();
        inner.starts.heard(node.name, node.pid, is_open, Instant::now());
        if is_open {
            inner.heard.insert(node.name, Instant::now());
        }
        inner.findings.note_room(node);
        inner.heartbeats.told(node.name, &node.writers, node.listens);
        if has_started {
            self.measure(&inner);
        }
        let holds = node.holds.as_deref().unwrap_or_default();
        let deleted = volumes::to_drop(&inner.state, holds);
        if node.holds.is_some() {
            inner.accounts.note_held(node.name, holds);
        }
        inner.verify(false);
        let (cluster, news) = (inner.state.cluster, inner.news);
        let segments = (node.news != Some(news)).then(|| {
            let mut segments = views::segments(&inner.state, node.name);
            // A stale record would have a replaced member create an empty segment that votes.
            segments.retain(|place| summary.is_none() || inner.is_current(place.volume));
            segments
        });
        let metadata = summary.and(segments.as_deref()).map(|segments| {
            let held = holds.iter().map(|one| one.volume).collect();
            staleness::metadata(&inner.state, node.name, segments, &held)
        });
        Ok(NodeHeartbeatAnswer {
            registered: NodeRegistered { cluster, news, segments, deleted },
            metadata,
        })
    }

    /// Whether at least half of the nodes are heard that hold something. Others may have been switched off for good:
    /// nobody would hear them.
    /// `None` while the state is locked.
    pub(crate) fn hears_most(&self) -> Option<bool> {
        let inner = self.inner.try_lock().ok()?;
        if inner.check_store().is_err() {
            // Heartbeats are refused, and another leader would have to find that out again.
            return Some(true);
        }
        let loads = inner.state.loads();
        let holds = |node: &NodeRecord| loads.is_empty() || loads.contains_key(&node.name);
        let nodes = inner.state.nodes.values();
        let there = nodes.filter(|node| node.duty != Duty::Lost && holds(node));
        let is_heard = |node: &&NodeRecord| {
            inner.heard.get(&node.name).is_some_and(|heard| heard.elapsed() < HEARD_WITHIN)
        };
        Some(2 * there.clone().filter(is_heard).count() >= there.count())
    }

    pub(crate) fn topology(&self) -> TopologyWithKeys {
        let inner = self.lock();
        let encrypted =
            inner.state.nodes.values().filter(|it| !it.encryption.master_keys.is_empty());
        TopologyWithKeys {
            topology: Topology { cluster: inner.state.cluster, nodes: inner.node_infos() },
            encryption: encrypted.map(|it| (it.name.to_string(), it.encryption.clone())).collect(),
        }
    }

    pub(crate) fn set_duty(&self, name: &str, duty: Duty) -> Result<NodeInfo, Problem> {
        let invalid = |error: types::NameError| problem(ProblemCode::Invalid, error.to_string());
        let name: NodeId = name.parse().map_err(invalid)?;
        self.place(|inner| {
            Ok(((), replace::set_duty(&inner.state, name, duty, &inner.health())?))
        })?;
        tracing::info!(node = %name, ?duty, "node state changed");
        let mut inner = self.lock();
        inner.tend_members()?;
        let node = inner.node_infos().into_iter().find(|node| node.name == name);
        node.ok_or_else(|| problem(ProblemCode::Internal, "the node is missing"))
    }
}
