//! Why a cluster or its instances are not available.

use registry::{Client, ClusterStatus, DbState, Waiting};
use serde_json::Value;

/// What the cluster and its instances are waiting for. It only explains their states, so a failure to ask is none.
pub(super) fn of(control: &Client, status: &ClusterStatus) -> Vec<Waiting> {
    let mut states = status.instances.iter().map(|instance| instance.state).chain([status.state]);
    let is_starting =
        |state| matches!(state, DbState::Creating | DbState::Starting | DbState::Rebooting);
    let health = states.any(is_starting).then(|| control.health().ok()).flatten();
    let all = health.into_iter().flat_map(|health| health.waiting);
    all.filter(|waiting| waiting.cluster == status.cluster.name).collect()
}

fn reason<'a>(waiting: &'a [Waiting], instance: Option<&str>) -> Option<&'a str> {
    let found = waiting.iter().find(|waiting| waiting.instance.as_deref() == instance);
    found.map(|waiting| waiting.reason.as_str())
}

/// The problem or the reason of the cluster and of each instance that has its own, each after `separator`.
pub(super) fn lines(status: &ClusterStatus, waiting: &[Waiting], separator: &str) -> String {
    let own = status.problem.as_deref().or(reason(waiting, None));
    let instances = status.instances.iter().map(|instance| {
        let why = instance.problem.as_deref().or(reason(waiting, Some(&instance.name)));
        (&instance.name, why.filter(|why| Some(*why) != own))
    });
    let all = instances.chain([(&status.cluster.name, own)]);
    all.filter_map(|(name, why)| Some(format!("{separator}{name}: {}", why?))).collect()
}

/// Adds `waiting_for` to a cluster's JSON and to each of its instances.
pub(super) fn add_to(cluster: &mut Value, waiting: &[Waiting]) {
    cluster["waiting_for"] = reason(waiting, None).into();
    for instance in cluster["instances"].as_array_mut().into_iter().flatten() {
        instance["waiting_for"] = reason(waiting, instance["name"].as_str()).into();
    }
}
