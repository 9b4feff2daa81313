//! Storage nodes for tests and benchmarks of the control plane.

use std::time::Duration;

use types::{ClusterId, Incarnation, MembershipEpoch, NodeId, SegmentId};
use wire::SegmentSpec;

use super::Nodes;

/// Nodes that do what they are told, at once.
pub(crate) struct FakeNodes;

impl Nodes for FakeNodes {
    fn create(
        &self,
        _: ClusterId,
        _: (NodeId, &str),
        _: Duration,
        _: SegmentSpec,
    ) -> Result<Incarnation, String> {
        Ok(Incarnation(1))
    }

    fn forget(
        &self,
        _: ClusterId,
        _: (NodeId, &str),
        _: Duration,
        _: SegmentId,
        _: MembershipEpoch,
    ) -> Result<(), String> {
        Ok(())
    }

    fn describe(
        &self,
        _: ClusterId,
        _: (NodeId, &str),
        _: Duration,
        _: &registry::VolumeDescription,
    ) -> Result<(), String> {
        Ok(())
    }
}
