//! What the leader tells in metrics. Made once a process; every term goes on with them.

mod global;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use telemetry::Metrics;

use self::global::GlobalGauges;
use crate::health::usage::VolumeGauges;

/// Clones share.
#[derive(Clone)]
pub(crate) struct Gauges {
    pub leading: Gauge,
    pub stale: Gauge,
    pub nodes: Gauge,
    pub volumes: Gauge,
    pub unconfirmed: Gauge,
    pub joining: Gauge,
    pub suspect: Gauge,
    pub unfit: Gauge,
    pub opens: Counter,
    pub replaced: Counter,
    pub moved: Counter,
    pub takeovers: Counter,
    pub groups_added: Counter,
    pub deletions: Counter,
    pub refusals: Counter,
    pub of_volumes: VolumeGauges,
    pub of_globals: GlobalGauges,
}

impl Gauges {
    pub fn new(metrics: &Metrics) -> Gauges {
        Gauges {
            leading: metrics.gauge(
                "control_leading",
                "1 if this control process is the leader; the other control metrics are current \
                 only on the leader",
            ),
            stale: metrics.gauge(
                "control_store_stale",
                "1 if a storage node knows more than the control store; run `sixfold control recover`",
            ),
            nodes: metrics.gauge("control_nodes", "Registered nodes"),
            volumes: metrics.gauge("control_volumes", "Volumes"),
            unconfirmed: metrics.gauge(
                "control_segments_unconfirmed",
                "Assigned segments that their node has not yet confirmed on its current disk",
            ),
            joining: metrics.gauge("control_places_joint", "Member replacements in progress"),
            suspect: metrics.gauge(
                "control_nodes_suspect",
                "Nodes that a writer reports as much slower than the others",
            ),
            unfit: metrics.gauge(
                "control_instances_unfit",
                "Running instances whose host cannot serve their databases",
            ),
            opens: metrics.counter("control_opens", "Writer epochs issued (volume opens)"),
            replaced: metrics.counter("control_places_replaced", "Member replacements completed"),
            moved: metrics.counter("control_segments_moved", "Segments that the balancer has moved"),
            takeovers: metrics.counter(
                "control_takeovers_ordered",
                "Commands sent to promote an instance to writer",
            ),
            groups_added: metrics.counter("control_groups_added", "Groups added"),
            deletions: metrics.counter("control_deletions", "Volumes deleted"),
            refusals: metrics.counter("control_refusals", "Requests refused"),
            of_volumes: VolumeGauges::new(metrics),
            of_globals: GlobalGauges::new(metrics),
        }
    }
}
