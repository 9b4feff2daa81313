//! What a volume's log measures. The process that owns the log names and registers these.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

/// Updated by [`crate::VolumeLog`]. The default ones are registered nowhere.
#[derive(Clone, Debug, Default)]
pub struct LogMetrics {
    /// Bytes of batches handed to sockets, all copies.
    pub sent_bytes: Counter,
    /// The durable point.
    pub vdl: Gauge,
    /// The low-water mark.
    pub low_water: Gauge,
    /// Bytes of log appended and not yet durable.
    pub lead_bytes: Gauge,
    /// Protection groups of the volume.
    pub groups: Gauge,
    /// The longest send queue of any node, in bytes.
    pub queued_bytes: Gauge,
    /// Nodes far slower than the others.
    pub suspect_nodes: Gauge,
}
