//! What `cluster show` says about an endpoint: its addresses, its members and its pool.

use admin::clusters::endpoint_members;
use input::plural;
use registry::kubernetes::Home;
use registry::pooling::Usage;
use registry::{ClusterRecord, EndpointRecord, ObservedCluster};

fn addresses(endpoint: &EndpointRecord) -> String {
    Vec::from_iter(endpoint.listeners.iter().map(|listener| listener.address.to_string())).join(",")
}

/// By its DNS name if it has one.
pub(crate) fn shown_endpoint(cluster: &ClusterRecord, endpoint: &EndpointRecord) -> String {
    cluster.dns_address(endpoint).unwrap_or_else(|| addresses(endpoint))
}

/// What follows [`shown_endpoint`] in the endpoint's row.
pub(super) fn details(status: &ObservedCluster, endpoint: &EndpointRecord) -> String {
    // On Kubernetes, clients use only the names of Services.
    let is_named = status.cluster.domain().is_some() && Home::of(&status.cluster).is_none();
    let addresses =
        (is_named && !endpoint.listeners.is_empty()).then(|| format!("or {}", addresses(endpoint)));
    let members = endpoint_members(status, endpoint).map(|names| {
        if names.is_empty() {
            "no members".to_owned()
        } else {
            format!("members: {}", names.join(", "))
        }
    });
    let pool = endpoint.options.pool_usage.map(pool);
    Vec::from_iter([addresses, members, pool].into_iter().flatten()).join("; ")
}

fn pool(Usage { clients, waiting, servers, servers_max, .. }: Usage) -> String {
    let clients = plural(clients, "client");
    let limit = plural(servers_max, "server connection");
    format!("{clients}, {waiting} waiting, {servers} of {limit}")
}
