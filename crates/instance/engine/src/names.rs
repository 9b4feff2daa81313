//! The name by which people know an instance. Heartbeats and volumes have only its daemon's.

use registry::Client;

/// The name that a daemon's instance has in its cluster, or else the daemon's own.
#[doc(hidden)]
#[must_use]
pub fn instance_name(client: &Client, cluster: &str, daemon: &str) -> String {
    let records =
        client.observe_cluster(cluster).into_iter().flat_map(|status| status.cluster.instances);
    let mut own = records.filter(|record| record.process == daemon);
    own.next().map_or_else(|| daemon.to_owned(), |record| record.name)
}
