//! How a [`ClusterStatus`] travels. Clients of 0.2.0 reject a state that they do not know, so `state` holds the nearest
//! one that they do, and `exact_states` the rest (G7).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ClusterStatus, DbCluster, DbState, InstanceStatus};

/// The key of the cluster itself in `exact_states`; no instance has this name.
const CLUSTER: &str = "";

#[derive(Serialize, Deserialize)]
pub(crate) struct SentStatus {
    cluster: DbCluster,
    state: DbState,
    problem: Option<String>,
    instances: Vec<InstanceStatus>,
    /// By instance. A state that this version does not know is ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    exact_states: BTreeMap<String, Value>,
}

impl From<ClusterStatus> for SentStatus {
    fn from(status: ClusterStatus) -> SentStatus {
        let ClusterStatus { cluster, mut state, problem, mut instances } = status;
        let mut exact_states = BTreeMap::new();
        let all = instances.iter_mut().map(|instance| (&*instance.name, &mut instance.state));
        for (name, state) in all.chain([(CLUSTER, &mut state)]) {
            let nearest = match state {
                DbState::Stalled => DbState::Failed,
                DbState::StorageFull => DbState::Available,
                _ => continue,
            };
            exact_states.insert(name.to_owned(), state.as_str().into());
            *state = nearest;
        }
        SentStatus { cluster, state, problem, instances, exact_states }
    }
}

impl From<SentStatus> for ClusterStatus {
    fn from(sent: SentStatus) -> ClusterStatus {
        let SentStatus { cluster, state, problem, mut instances, exact_states } = sent;
        let exact = |name: &str| DbState::deserialize(exact_states.get(name)?).ok();
        for instance in &mut instances {
            instance.state = exact(&instance.name).unwrap_or(instance.state);
        }
        ClusterStatus { cluster, state: exact(CLUSTER).unwrap_or(state), problem, instances }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_states_travel_as_old_ones_and_come_back() {
        for (state, sent) in [
            (DbState::Stalled, "failed"),
            (DbState::StorageFull, "available"),
            (DbState::Paused, "paused"),
        ] {
            let instance = InstanceStatus {
                name: "one".to_owned(),
                state,
                is_writer: true,
                pending_reboot: false,
                pending_forwarding: false,
                lag_ms: None,
                problem: None,
            };
            let cluster = DbCluster::default();
            let status = ClusterStatus { cluster, state, problem: None, instances: vec![instance] };
            let json = serde_json::to_value(&status).expect("plain values");
            assert!(json["state"] == sent && json["instances"][0]["state"] == sent, "{json}");
            assert_eq!(serde_json::from_value::<ClusterStatus>(json).expect("readable"), status);
        }
    }
}
