//! Whether a node is admitted, and what is recorded of it (rules C3, C5, C16 and C72). Pure.

use registry::{Duty, EngineVersion, NodeRegistration, Problem, ProblemCode};

use crate::error::problem;
use crate::policy::{engines, releases};
use crate::store::state::{Change, NodeRecord, State};

/// Earlier disks that a node's record names. A node that fails before it has a store registers a new one at every start.
const EARLIER_MAX: usize = 64;

/// A node introduces itself. A name keeps its zone; a disk keeps its cluster; and while the node that has a name lives
/// at another address, nobody else gets it.
pub(crate) fn register(
    state: &State,
    node: &NodeRegistration,
    keeps_metadata: bool,
    reported_engines: Option<&[EngineVersion]>,
    lives: bool,
) -> Result<Vec<Change>, Problem> {
    if let Some(theirs) = node.cluster.filter(|theirs| *theirs != state.cluster) {
        return Err(problem(
            ProblemCode::Mismatch,
            format!(
                "node {}'s disk belongs to cluster {theirs}, but this is cluster {}; point --control \
                 at its own control plane. If that cluster's control store is lost, stop this control \
                 plane and run `sixfold control recover`. Wipe the node only if its data is not needed",
                node.name, state.cluster
            ),
        ));
    }
    if !keeps_metadata {
        releases::admit_old_node(state, node.name)?;
    }
    let known = state.nodes.get(&node.name);
    let known = known.filter(|known| known.incarnation != NodeRecord::UNKNOWN_DISK);
    if let Some(known) = known.filter(|known| known.az != node.az) {
        return Err(problem(
            ProblemCode::Mismatch,
            format!(
                "node {} is registered in zone {}, not {}; a node in a different zone needs a \
                 different name",
                node.name, known.az, node.az
            ),
        ));
    }
    if node.address.is_empty() {
        return Err(problem(ProblemCode::Invalid, "a node needs an address, `host:port`"));
    }
    let is_other = |known: &&NodeRecord| {
        known.incarnation != node.incarnation && known.address != node.address
    };
    if let Some(known) = known.filter(is_other).filter(|_| lives) {
        return Err(problem(
            ProblemCode::InUse,
            format!(
                "cluster {} already has a node {}, running at {}; choose a different name. If \
                 this node belongs to another cluster, give that cluster's control plane its own \
                 --etcd-prefix",
                state.cluster, node.name, known.address
            ),
        ));
    }
    let mut earlier = known.map_or_else(Vec::new, |known| known.earlier.clone());
    let before = known.map(|known| known.incarnation);
    // A new disk registers before it has a store. One that has a store and is not the current one may therefore be
    // among those that a full list has dropped.
    let may_be_dropped =
        earlier.len() >= EARLIER_MAX && node.cluster.is_some() && before != Some(node.incarnation);
    if earlier.contains(&node.incarnation) || may_be_dropped {
        return Err(problem(
            ProblemCode::OlderDisk,
            format!(
                "node {0} has used a newer disk since this one, so this disk lacks writes that \
                 the node acknowledged; wipe its directory (`sixfold dev wipe {0}` in a \
                 development cluster) and start it: it is rebuilt from its peers",
                node.name
            ),
        ));
    }
    earlier.extend(before.filter(|before| *before != node.incarnation));
    if earlier.len() > EARLIER_MAX {
        // A 0.2.0 leader refuses only the listed disks, and those that held data are at the ends of a crash loop.
        earlier.drain(EARLIER_MAX / 2..earlier.len() - EARLIER_MAX / 2);
    }
    let told = known.filter(|known| known.incarnation == node.incarnation);
    let told = told.map_or(0, |known| known.log_life);
    if let Some(life) = node.log_life.filter(|life| *life < told) {
        return Err(problem(
            ProblemCode::OlderDisk,
            format!(
                "node {0}'s disk is an earlier copy of itself: its log is at generation {life} \
                 but had reached {told}, so it lacks acknowledged writes; wipe its directory \
                 (`sixfold dev wipe {0}` in a development cluster) and start it: it is rebuilt \
                 from its peers",
                node.name
            ),
        ));
    }
    let record = NodeRecord {
        log_life: node.log_life.map_or(told, |life| life.max(told)),
        name: node.name,
        az: node.az,
        address: node.address.clone(),
        http: node.http.clone(),
        incarnation: node.incarnation,
        pid: node.pid,
        earlier,
        duty: state.nodes.get(&node.name).map_or(Duty::Serving, |known| known.duty),
        keeps_metadata,
        reported_engines: reported_engines.map(<[_]>::to_vec),
        encryption: known.map(|known| known.encryption.clone()).unwrap_or_default(),
    };
    if known == Some(&record) {
        return Ok(Vec::new());
    }
    engines::admit(state, &record)?;
    let mut changes = reassigned(state, &record);
    changes.push(Change::Node(record));
    Ok(changes)
}

/// Pending groups follow a node into its new life: nobody has written to them, so an empty copy is
/// still a true copy.
fn reassigned(state: &State, node: &NodeRecord) -> Vec<Change> {
    let mut changes = Vec::new();
    for known in state.volumes.values() {
        let mut volume = known.clone();
        let members = volume.pending.iter_mut().flat_map(|group| &mut group.members);
        for member in members.filter(|member| member.node == node.name) {
            member.assigned = node.incarnation;
        }
        if volume != *known {
            changes.push(Change::Volume(volume));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use types::Incarnation;

    use super::*;
    use crate::fixtures::registration;

    #[test]
    fn a_crash_loop_keeps_the_record_small_and_every_earlier_disk_refused() {
        let start = |state: &State, disk, has_store: bool| {
            let node = registration("a1", has_store.then_some(state.cluster));
            register(
                state,
                &NodeRegistration { incarnation: Incarnation(disk), ..node },
                true,
                None,
                false,
            )
        };
        let mut state = State::default();
        for disk in 1..=500 {
            for change in start(&state, disk, false).expect("a new disk") {
                state.apply(change);
            }
        }
        let record = state.nodes.values().next().expect("registered");
        assert_eq!(record.earlier.len(), EARLIER_MAX);
        assert!(
            record.earlier.contains(&Incarnation(1)) && record.earlier.contains(&Incarnation(499))
        );
        for disk in 1..500 {
            let refusal = start(&state, disk, true).expect_err("an earlier disk");
            assert_eq!(refusal.code, ProblemCode::OlderDisk);
        }
        assert_eq!(start(&state, 500, true), Ok(Vec::new()));
    }
}
