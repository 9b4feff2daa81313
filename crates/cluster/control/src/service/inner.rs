//! What the leader knows in one term, all behind the service's lock.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::{NodeState, Problem};
use types::{NodeId, VolumeId};

use super::cluster_state::Clusters;
use super::observed::Observed;
use super::stop_requests::CleanStops;
use super::suspensions::Suspensions;
use crate::health::heartbeats::Heartbeats;
use crate::health::liveness::DOWN_AFTER;
use crate::health::node_starts::NodeStarts;
use crate::health::regions::Regions;
use crate::health::slow_nodes::Findings;
use crate::health::usage::{Accounts, Heard};
use crate::policy::backup::Archivers;
use crate::policy::names::Copying;
use crate::policy::replace::{self, Health};
use crate::policy::staleness::Verification;
use crate::store::records::RecordChange;
use crate::store::state::{Change, GroupRecord, State};
use crate::store::{CHANGES_AT_ONCE, Store};

/// Nodes that live are heard within this time of a start.
pub(super) const HEARD_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct Inner {
    pub store: Store,
    pub state: State,
    /// Moves with every change; begins where no other life of this process was.
    pub news: u64,
    /// When each node was last heard with an open store, in this life of the process.
    pub heard: BTreeMap<NodeId, Instant>,
    pub starts: NodeStarts,
    pub observed: Observed,
    /// When this life began: nobody is silent for longer.
    pub began: Instant,
    pub replace_after: Duration,
    pub instances: BTreeMap<String, Heard>,
    /// The newest epoch of each volume whose writer has declared that it works.
    pub declared: BTreeMap<VolumeId, u64>,
    pub archivers: Archivers,
    pub copying: Copying,
    /// The volumes of rewinds that are under way.
    pub rewinding: Vec<VolumeId>,
    pub suspensions: Suspensions,
    pub clean_stops: CleanStops,
    pub clones: crate::policy::seed::UnfinishedClones,
    pub accounts: Accounts,
    pub clusters: Clusters,
    pub findings: Findings,
    /// What each node's last heartbeat said about pages that it cannot build.
    pub unbuildable: BTreeMap<NodeId, Vec<registry::UnbuildablePages>>,
    pub regions: Regions,
    pub heartbeats: Heartbeats,
    /// The closed volume that was cared for last.
    pub tended: VolumeId,
    /// Which volumes the nodes have confirmed in this term.
    pub verification: Verification,
    pub stale: Option<Stale>,
}

/// Why the store must not be used.
pub(super) struct Stale {
    pub evidence: String,
    /// The rest of the term when none.
    pub until: Option<Instant>,
}

impl Inner {
    /// Makes changes durable, then believes them (rule C1).
    pub(super) fn commit(&mut self, changes: Vec<Change>) -> Result<(), Problem> {
        self.commit_with_records(changes, Vec::new())
    }

    /// The same together with records that storage knows nothing of.
    pub(super) fn commit_with_records(
        &mut self,
        mut changes: Vec<Change>,
        records: Vec<RecordChange>,
    ) -> Result<(), Problem> {
        if changes.is_empty() && records.is_empty() {
            return Ok(());
        }
        self.check_store()?;
        self.record_names(&mut changes);
        self.store.commit_both(&changes, &records)?;
        records.into_iter().for_each(|record| self.clusters.records.apply(record));
        let news = changes.iter().any(|change| self.state.is_news(change));
        changes.into_iter().for_each(|change| self.state.apply(change));
        self.news = self.news.wrapping_add(u64::from(news));
        Ok(())
    }

    pub(super) fn alive(&self) -> impl Fn(NodeId) -> bool + '_ {
        |node| {
            self.heard.get(&node).is_some_and(|heard| heard.elapsed() < DOWN_AFTER)
                && self.starts.state(node, Instant::now()) != NodeState::Failing
        }
    }

    /// Whom something new is best given to: those that are heard, and quick.
    pub(super) fn fit(&self) -> impl Fn(NodeId) -> bool + '_ {
        let health = self.health();
        move |node| health(node) == Health::Alive
    }

    pub(super) fn health(&self) -> impl Fn(NodeId) -> Health + '_ {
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
    pub(super) fn tend_members(&mut self) -> Result<(), Problem> {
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
    pub(super) fn is_deaf(&self) -> bool {
        self.began.elapsed() < HEARD_WITHIN
            && self.state.nodes.keys().any(|node| !self.heard.contains_key(node))
    }
}
