//! What the leader tells in metrics. Made once a process; every term goes on with them.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use telemetry::Metrics;

use crate::health::usage::VolumeGauges;

/// Clones share.
#[derive(Clone)]
pub(crate) struct Gauges {
    pub leading: Gauge,
    pub nodes: Gauge,
    pub volumes: Gauge,
    pub unconfirmed: Gauge,
    pub joining: Gauge,
    pub suspect: Gauge,
    pub opens: Counter,
    pub replaced: Counter,
    pub takeovers: Counter,
    pub groups_added: Counter,
    pub deletions: Counter,
    pub refusals: Counter,
    pub of_volumes: VolumeGauges,
}

impl Gauges {
    pub fn new(metrics: &Metrics) -> Gauges {
        Gauges {
            leading: metrics.gauge(
                "control_leading",
                "1 while this control process leads; what the others say of the cluster is old",
            ),
            nodes: metrics.gauge("control_nodes", "Registered nodes"),
            volumes: metrics.gauge("control_volumes", "Volumes"),
            unconfirmed: metrics.gauge(
                "control_segments_unconfirmed",
                "Segments that their node has not confirmed in its present life",
            ),
            joining: metrics
                .gauge("control_places_joint", "Places being handed over to another node"),
            suspect: metrics.gauge(
                "control_nodes_suspect",
                "Nodes that a writer finds far slower than the others",
            ),
            opens: metrics.counter("control_opens", "Epochs given out"),
            replaced: metrics
                .counter("control_places_replaced", "Places handed over to another node"),
            takeovers: metrics
                .counter("control_takeovers_ordered", "Orders to an instance to become the writer"),
            groups_added: metrics.counter("control_groups_added", "Groups added"),
            deletions: metrics.counter("control_deletions", "Volumes deleted"),
            refusals: metrics.counter("control_refusals", "Requests refused"),
            of_volumes: VolumeGauges::new(metrics),
        }
    }
}
