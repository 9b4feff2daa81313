//! Whether a node is admitted, and what is recorded of it (rules C3, C5, C16 and C72). Pure.

use registry::{Duty, EngineVersion, NodeRegistration, Problem, ProblemCode};

use crate::error::problem;
use crate::policy::{engines, releases};
use crate::store::state::{Change, NodeRecord, State};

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
    if earlier.contains(&node.incarnation) {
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
    let before = known.map(|known| known.incarnation);
    earlier.extend(before.filter(|before| *before != node.incarnation));
    let told = known.filter(|known| known.incarnation == node.incarnation);
    let told = told.map_or(0, |known| known.log_life);
    if let Some(life) = node.log_life.filter(|life| *life < told) {
        return Err(problem(
            ProblemCode::OlderDisk,
            format!(
                "node {0}'s disk is damaged or an earlier copy of itself: its log is at \
                 generation {life} but had reached {told}, so it lacks acknowledged writes; wipe \
                 its directory (`sixfold dev wipe {0}` in a development cluster) and start it: it \
                 is rebuilt from its peers",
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
