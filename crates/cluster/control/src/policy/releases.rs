//! Which release of a storage node may hold which volumes (rule C71). Pure.
//!
//! A 0.1.0 node replays every record as PostgreSQL 15's. A cluster therefore has either such nodes or volumes of other
//! engines and versions, never both: a 0.2.0 control process may lead at any time of an upgrade, and it places
//! segments without telling nodes apart.

use registry::{Duty, EngineVersion, Problem, ProblemCode};
use types::NodeId;

use crate::error::problem;
use crate::store::state::{NodeRecord, State};

/// Refuses a new volume that a node of the cluster could not serve.
pub(crate) fn check_nodes(state: &State, engine: &EngineVersion) -> Result<(), Problem> {
    if *engine == EngineVersion::default() {
        return Ok(());
    }
    let is_used =
        |node: &&NodeRecord| node.duty == Duty::Serving || state.volumes.segments_of(node.name) > 0;
    let old = state.nodes.values().filter(is_used).filter(|node| !node.keeps_metadata);
    let names: Vec<&str> = old.map(|node| node.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{engine} needs storage nodes newer than Sixfold 0.1.0, which these still run: {}; upgrade \
         them, or retire them with `sixfold node replace`",
        names.join(", ")
    );
    Err(problem(ProblemCode::Mismatch, message))
}

/// Refuses a 0.1.0 node once the cluster has a volume that it could not serve.
pub(crate) fn admit_old_node(state: &State, node: NodeId) -> Result<(), Problem> {
    let Some(volume) = state.volumes.values().find(|volume| volume.needs_new_release()) else {
        return Ok(());
    };
    let message = format!(
        "node {node} runs Sixfold 0.1.0, which cannot serve volume {} ({}); install the current \
         release on its host",
        volume.name, volume.engine
    );
    Err(problem(ProblemCode::Mismatch, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{node, volume};
    use crate::store::state::{Change, VolumeRecord};

    #[test]
    fn old_nodes_and_other_engines_exclude_each_other() {
        let (newer, old) = (EngineVersion::new("postgresql", "18"), node("d1"));
        let mut state = State::default();
        state.apply(Change::Volume(volume()));
        state.apply(Change::Node(old.clone()));
        assert!(admit_old_node(&state, old.name).is_ok());
        assert!(check_nodes(&state, &EngineVersion::default()).is_ok());
        assert!(check_nodes(&state, &newer).is_err_and(|problem| problem.message.contains("d1")));

        let upgraded = NodeRecord { keeps_metadata: true, ..old.clone() };
        for record in [upgraded, NodeRecord { duty: Duty::Lost, ..old.clone() }] {
            state.apply(Change::Node(record));
            assert!(check_nodes(&state, &newer).is_ok());
        }
        state.apply(Change::Volume(VolumeRecord { engine: newer, ..volume() }));
        assert!(admit_old_node(&state, old.name).is_err());
    }
}
