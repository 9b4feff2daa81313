//! What nodes and instances report about themselves and each other. In memory only: each term starts without it.

pub(crate) mod forwarders;
pub(crate) mod heartbeats;
pub(crate) mod instances;
pub(crate) mod liveness;
pub(crate) mod node_starts;
pub(crate) mod regions;
pub(crate) mod slow_nodes;
pub(crate) mod usage;
