//! A cluster as scripts read it. Field names are a contract.

use registry::declarations::Declaration;
use registry::sizes::{Size, class_of};
use registry::{DbState, EndpointRecord, InstanceRecord, InstanceStatus, ObservedCluster};
use serde_json::{Value, json};

use crate::records::login::Login;

/// The control plane goes on waiting for the volume of a cluster whose restore or clone has failed. This shows it as failed.
#[doc(hidden)]
#[must_use]
pub fn with_failure(mut status: ObservedCluster) -> ObservedCluster {
    let failure = status.cluster.options.failure.as_deref();
    if let Some(failure) = failure.filter(|_| status.state == DbState::Creating) {
        status.problem = Some(format!("{failure}. The cluster has no data; delete it"));
        status.state = DbState::Failed;
    }
    status
}

/// A cluster with its endpoints and instances, and without its password's verifier.
#[doc(hidden)]
#[must_use]
pub fn to_json(ObservedCluster { cluster, state, problem, instances }: &ObservedCluster) -> Value {
    let endpoint = |endpoint: &EndpointRecord| {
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
            "pool": endpoint.options.pool_usage.clone(),
            "pool_warnings": endpoint.options.pool_warnings.clone(),
        })
    };
    let instance = |(record, status): (&InstanceRecord, &InstanceStatus)| {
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
            "running_class": record.options.running_class,
            "size": Size::of(record),
            "lag_ms": status.lag_ms,
            "pending_reboot": status.pending_reboot,
            "problem": status.problem,
            "declaration_problems": record.options.declaration_outcome.clone().map(|outcome| outcome.problems),
            "last_move": record.options.last_move.as_deref(),
        })
    };
    json!({
        "name": cluster.name,
        "state": state,
        "problem": problem,
        "engine": cluster.engine.name,
        "engine_version": cluster.engine.version,
        "port": cluster.port,
        "user": cluster.master_name(),
        "database": Login::of(cluster).database,
        "os_user_id": cluster.options.user_id,
        "parameters": cluster.parameters,
        "auto_pause_seconds": cluster.auto_pause_seconds,
        "write_forwarding": cluster.forwards_writes(),
        "pooler": cluster.options.pooler.clone(),
        "declaration": cluster.options.declaration.clone().map(Declaration::without_verifiers),
        "green_of": cluster.options.green_of.as_deref(),
        "endpoints": cluster.endpoints.iter().map(endpoint).collect::<Vec<_>>(),
        "instances": cluster.instances.iter().zip(instances).map(instance).collect::<Vec<_>>(),
    })
}
