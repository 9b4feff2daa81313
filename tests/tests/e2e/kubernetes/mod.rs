//! The chart and the operator: rendered, on an API server without nodes, and on three nodes.

mod chart;
#[cfg(feature = "suites")]
mod etcd;
#[cfg(feature = "suites")]
mod front_ends;
#[cfg(feature = "suites")]
mod full;
mod reconcile;
mod without_nodes;

use tests::checks::refusal::script_refused as refused;
