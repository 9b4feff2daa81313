//! The two limits on a heartbeat's age. Nodes, instances, agents and routers all send one every second.
//!
//! Failover has shorter limits of its own, which follow from the writer's lease (rule C24).

use std::time::Duration;

/// An older heartbeat no longer tells its sender's state: a node is shown as `silent`, a replica is not ready, a volume is
/// not open. A new leader has heard from every running process within this time.
pub(crate) const STALE_AFTER: Duration = Duration::from_millis(registry::NODE_SILENT_MS);

/// Its sender is taken to be down: it is placed last, and loses its name, its tasks and its hold on the log.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(10);
