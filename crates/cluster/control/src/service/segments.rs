//! Segments created on nodes and removed from them, retried until each node has confirmed.

use std::collections::BTreeSet;
use std::time::Duration;

use types::{ClusterId, GroupId, MembershipEpoch, NodeId, SegmentId, VolumeId};

use super::Service;
use crate::node_client;
use crate::policy::{groups, replace};
use crate::store::state::FormerRecord;

/// Longest wait for a node that is to forget a copy.
const FORGET_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Asks the members of a volume's pending group to hold it; returns when four do, or none is
    /// left to wait for. What they confirmed is noted; what is missing is tried again later.
    pub(super) fn create_segments(&self, id: VolumeId) {
        let (cluster, orders) = {
            let inner = self.lock();
            let volume = inner.state.volumes.get(&id).filter(|_| inner.is_current(id));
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
                groups::confirm(&inner.state, id, one.group, &[(one.node, one.incarnation)])
                    .and_then(|change| inner.commit(change.into_iter().collect()));
            if let Err(problem) = noted {
                // The node holds it all the same; the retry asks again, which changes nothing there.
                tracing::warn!(volume = %id, group = one.group, node = %one.node, problem = problem.message, "cannot record the segment's creation; will retry");
            }
        }
    }

    pub(super) fn retry_once(&self) {
        let (cluster, orders) = {
            let mut inner = self.lock();
            if let Err(problem) = inner.tend_members() {
                tracing::warn!(
                    problem = problem.message,
                    "cannot update group members; will retry"
                );
            }
            self.measure(&inner);
            let instances = inner.instances.values();
            self.gauges.of_volumes.show(&inner.state, &inner.accounts, instances);
            let alive = inner.alive();
            let missing = groups::unconfirmed(&inner.state).into_iter();
            let orders =
                missing.filter(|(volume, _, node)| alive(*node) && inner.is_current(*volume));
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
                    tracing::debug!(%volume, group = order.place.group, node = %order.node, reason, "segment not created yet; will retry");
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
            replace::forgets(&inner.state)
                .into_iter()
                .filter(|(volume, ..)| inner.is_current(*volume))
                .filter_map(order)
                .collect()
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
                        tracing::warn!(
                            problem = problem.message,
                            "cannot record the segment's removal; will retry"
                        );
                    }
                }
                Err(reason) => {
                    tracing::debug!(%segment, node = %former.node, reason, "replaced segment not removed yet; will retry");
                    dumb.insert(former.node);
                }
            }
        }
    }
}
