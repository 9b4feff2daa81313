//! What a router counts.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use registry::pooling::{READER_ENDPOINT, Usage, WRITER_ENDPOINT, Warnings};
use registry::{EndpointTarget, Route};
use telemetry::Metrics;

use crate::refusal::Refusal;

/// Counts of all endpoints together.
#[derive(Clone, Debug)]
pub(crate) struct Measures {
    clients: Gauge,
    connections: Counter,
    /// Connections that had to wait for an instance.
    pub held: Counter,
    /// Sessions whose socket went to their server.
    pub handoffs: Counter,
    refused: Counter,
    cut: Counter,
    /// Cancel requests.
    pub cancels: Counter,
}

impl Measures {
    pub fn new(metrics: &Metrics) -> Measures {
        Measures {
            clients: metrics.gauge("router_clients", "Open client connections"),
            connections: metrics.counter("router_connections", "Client connections accepted"),
            held: metrics.counter("router_held", "Connections that had to wait for an instance"),
            handoffs: metrics.counter("router_handoffs", "Sessions whose socket was handed to an instance on this host"),
            refused: metrics.counter(
                "router_refused",
                "Connections refused: malformed or slow startup packet, too many clients, or no instance available",
            ),
            cut: metrics.counter(
                "router_cut",
                "Sessions terminated because their instance failed or was no longer the writer",
            ),
            cancels: metrics.counter("router_cancels", "Cancel requests"),
        }
    }

    /// Counts a client until the value returned is dropped.
    pub fn connected(&self) -> Connected {
        self.connections.inc();
        self.clients.inc();
        Connected(self.clients.clone())
    }

    /// Counts the end of a connection.
    pub fn ended(&self, refusal: &Refusal) {
        match refusal {
            Refusal::Gone => {}
            Refusal::Lost
            | Refusal::Moved
            | Refusal::Silent
            | Refusal::Stopping
            | Refusal::Unspoken => {
                self.cut.inc();
            }
            Refusal::Malformed(_)
            | Refusal::Slow
            | Refusal::NoServer { .. }
            | Refusal::Crowded
            | Refusal::Full => {
                self.refused.inc();
            }
        }
    }
}

/// An open client connection.
pub(crate) struct Connected(Gauge);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.dec();
    }
}

type ByEndpoint = Family<[(&'static str, String); 2], Gauge>;
type Reading = fn(&Usage, &Warnings) -> u32;

/// The connections of each pooled endpoint.
pub(crate) struct PoolMeasures(Vec<(ByEndpoint, Reading)>);

impl PoolMeasures {
    pub fn new(metrics: &Metrics) -> PoolMeasures {
        let gauge = |name: &str, help: &str, value: Reading| {
            let family = ByEndpoint::default();
            metrics.register(|registry| registry.register(name, help, family.clone()));
            (family, value)
        };
        PoolMeasures(vec![
            gauge("router_pool_clients", "Clients of a pooled endpoint", |usage, _| usage.clients),
            gauge(
                "router_pool_waiting_clients",
                "Those of them that wait for a server connection",
                |usage, _| usage.waiting,
            ),
            gauge("router_pool_servers", "Server connections of a pooled endpoint", |usage, _| {
                usage.servers
            }),
            gauge("router_pool_servers_limit", "The most that it may have", |usage, _| {
                usage.servers_max
            }),
            gauge(
                "router_pool_logins_blocked",
                "1 while a pooled endpoint admits no new client",
                |_, warnings| warnings.logins_blocked.is_some().into(),
            ),
            gauge(
                "router_pool_unsupported",
                "Rules, roles and settings that a pooled endpoint cannot follow",
                |_, warnings| u32::try_from(warnings.unsupported.len()).unwrap_or(u32::MAX),
            ),
        ])
    }

    pub fn show(&self, pools: &[(&Route, Usage, Warnings)]) {
        for (family, value) in &self.0 {
            family.clear();
            for (route, usage, warnings) in pools {
                let endpoint = if route.target == EndpointTarget::Writer {
                    WRITER_ENDPOINT
                } else {
                    READER_ENDPOINT
                };
                let labels =
                    [("db_cluster", route.cluster.clone()), ("endpoint", endpoint.to_owned())];
                family.get_or_create(&labels).set(value(usage, warnings).into());
            }
        }
    }
}
