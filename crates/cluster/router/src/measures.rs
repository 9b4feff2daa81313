//! What a router counts.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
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
