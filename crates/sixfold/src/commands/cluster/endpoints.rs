//! What `cluster show` says about an endpoint: its addresses, its members and its pool.

use input::plural;
use registry::kubernetes::Home;
use registry::pooling::Usage;
use registry::{ClusterRecord, DbState, EndpointRecord, EndpointTarget, ObservedCluster};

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
    let members = members(status, endpoint).map(|names| {
        if names.is_empty() {
            "no members".to_owned()
        } else {
            format!("members: {}", names.join(", "))
        }
    });
    let pool = endpoint.options.pool_usage.map(pool);
    Vec::from_iter([addresses, members, pool].into_iter().flatten()).join("; ")
}

/// A warning for each custom endpoint that leads to no instance.
pub(super) fn warnings(status: &ObservedCluster) -> Vec<String> {
    let is_empty =
        |endpoint: &&EndpointRecord| members(status, endpoint).is_some_and(|all| all.is_empty());
    let warning = |EndpointRecord { name, .. }: &EndpointRecord| {
        let cluster = &status.cluster.name;
        format!(
            "endpoint {name} has no members, so connections to it fail; choose others with `sixfold cluster set-endpoint {cluster} {name} --members INSTANCE`, or remove it with `sixfold cluster remove-endpoint {cluster} {name}`"
        )
    };
    status.cluster.endpoints.iter().filter(is_empty).map(warning).collect()
}

/// The instances that a custom endpoint leads to now. Its record also keeps the names of removed ones.
fn members<'a>(status: &'a ObservedCluster, endpoint: &EndpointRecord) -> Option<Vec<&'a str>> {
    let EndpointTarget::Custom { replicas_only, members, excluded } = &endpoint.target else {
        return None;
    };
    let instances = status.cluster.instances.iter().zip(&status.instances);
    let chosen = instances.filter(|(record, seen)| {
        let is_in = |names: &[String]| names.iter().any(|name| record.is_called(name));
        let is_left_out =
            is_in(excluded) || *replicas_only && seen.is_writer || seen.state == DbState::Deleting;
        (members.is_empty() || is_in(members)) && !is_left_out
    });
    let names = chosen.map(|(record, _)| record.name.as_str());
    endpoint.pooled_target().is_none().then(|| names.collect())
}

fn pool(Usage { clients, waiting, servers, servers_max, .. }: Usage) -> String {
    let clients = plural(clients, "client");
    let limit = plural(servers_max, "server connection");
    format!("{clients}, {waiting} waiting, {servers} of {limit}")
}
