//! The members of custom endpoints, for `sixfold cluster show` and `sixfold doctor`.

use registry::{DbState, EndpointRecord, EndpointTarget, ObservedCluster};

/// The instances that a custom endpoint leads to now. Its record also keeps the names of removed ones.
#[doc(hidden)]
#[must_use]
pub fn endpoint_members<'a>(
    status: &'a ObservedCluster,
    endpoint: &EndpointRecord,
) -> Option<Vec<&'a str>> {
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

/// A warning and its remedy for each custom endpoint that leads to no instance.
#[doc(hidden)]
#[must_use]
pub fn endpoint_warnings(status: &ObservedCluster) -> Vec<(String, String)> {
    let is_empty = |endpoint: &&EndpointRecord| {
        endpoint_members(status, endpoint).is_some_and(|all| all.is_empty())
    };
    let warning = |EndpointRecord { name, .. }: &EndpointRecord| {
        let cluster = &status.cluster.name;
        let remedy = format!(
            "choose others with `sixfold cluster set-endpoint {cluster} {name} --members INSTANCE`, or remove it with `sixfold cluster remove-endpoint {cluster} {name}`"
        );
        (format!("endpoint {name} has no members, so connections to it fail"), remedy)
    };
    status.cluster.endpoints.iter().filter(is_empty).map(warning).collect()
}
