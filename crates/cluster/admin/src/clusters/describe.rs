//! A cluster as scripts read it. Field names are a contract.

use registry::annotations::{
    DECLARATION, DECLARATION_OUTCOME, FAILURE, GREEN_OF, LAST_MOVE, POOL_USAGE, POOL_WARNINGS,
    POOLER, USER_ID,
};
use registry::declarations::Declaration;
use registry::sizes::{Size, class_of};
use registry::{ClusterStatus, DbEndpoint, DbInstance, DbState, InstanceStatus};
use serde_json::{Value, json};

/// The control plane goes on waiting for the volume of a cluster whose restore or clone has failed. This shows it as failed.
#[doc(hidden)]
#[must_use]
pub fn with_failure(mut status: ClusterStatus) -> ClusterStatus {
    let failure = FAILURE.text(&status.cluster.annotations);
    if let Some(failure) = failure.filter(|_| status.state == DbState::Creating) {
        status.problem = Some(format!("{failure}. The cluster has no data; delete it"));
        status.state = DbState::Failed;
    }
    status
}

/// A cluster with its endpoints and instances, and without its password's verifier.
#[must_use]
pub fn describe(ClusterStatus { cluster, state, problem, instances }: &ClusterStatus) -> Value {
    let endpoint = |endpoint: &DbEndpoint| {
        let name = cluster.dns_name(endpoint);
        let port = name.as_ref().and(cluster.dns_port(endpoint));
        let addresses: Vec<_> =
            endpoint.listeners.iter().map(|listener| listener.address.to_string()).collect();
        json!({
            "name": endpoint.name,
            "target": endpoint.pooled_target().as_ref().unwrap_or(&endpoint.target),
            "addresses": addresses,
            "dns_name": name,
            "dns_port": port,
            "pool": POOL_USAGE.get(&endpoint.annotations),
            "pool_warnings": POOL_WARNINGS.get(&endpoint.annotations),
        })
    };
    let instance = |(record, status): (&DbInstance, &InstanceStatus)| {
        json!({
            "name": record.name,
            "process": record.process,
            "role": if status.is_writer { "writer" } else { "replica" },
            "state": status.state,
            "host": record.listener.host,
            "az": record.zone,
            "address": record.listener.address,
            "dns_name": cluster.instance_dns_name(record),
            "tier": record.tier,
            "parameters": record.parameters,
            "class": class_of(record),
            "size": Size::of(record),
            "lag_ms": status.lag_ms,
            "pending_reboot": status.pending_reboot,
            "problem": status.problem,
            "declaration_problems": DECLARATION_OUTCOME.get(&record.annotations).map(|outcome| outcome.problems),
            "last_move": LAST_MOVE.text(&record.annotations),
        })
    };
    json!({
        "name": cluster.name,
        "state": state,
        "problem": problem,
        "engine": cluster.engine.name,
        "engine_version": cluster.engine.version,
        "port": cluster.port,
        "user": cluster.master.as_ref().map(|master| &master.name),
        "database": cluster.database,
        "os_user_id": USER_ID.get(&cluster.annotations),
        "parameters": cluster.parameters,
        "auto_pause_seconds": cluster.auto_pause_seconds,
        "write_forwarding": cluster.forwards_writes(),
        "pooler": POOLER.get(&cluster.annotations),
        "declaration": DECLARATION.get(&cluster.annotations).map(Declaration::without_verifiers),
        "green_of": GREEN_OF.text(&cluster.annotations),
        "endpoints": cluster.endpoints.iter().map(endpoint).collect::<Vec<_>>(),
        "instances": cluster.instances.iter().zip(instances).map(instance).collect::<Vec<_>>(),
    })
}
