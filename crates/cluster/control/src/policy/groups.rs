//! A protection group from its placement until it joins its volume (rules C3 to C5 and C33). Pure.

use quorum::Quorum;
use registry::{AddGroup, Duty, Problem, ProblemCode};
use types::{NodeId, VolumeId};

use crate::error::problem;
use crate::policy::engines::Requirement;
use crate::policy::placement::{Candidate, place};
use crate::store::state::{Change, GroupRecord, MemberRecord, NodeRecord, State, VolumeRecord};

/// A group assigned to six nodes that meet the requirement, on their present disks. `code` is that of the error when
/// there would be enough nodes without the requirement.
pub(crate) fn new_group(
    state: &State,
    id: u32,
    (requirement, code): (Requirement<'_>, ProblemCode),
    alive: impl Fn(NodeId) -> bool,
) -> Result<GroupRecord, Problem> {
    let loads = state.loads();
    let serving = state.nodes.values().filter(|node| node.duty == Duty::Serving);
    let candidate = |node: &NodeRecord| Candidate {
        node: node.name,
        az: node.az,
        alive: alive(node.name),
        segments: loads.get(&node.name).copied().unwrap_or(0),
    };
    let qualified = serving.clone().filter(|node| requirement.is_met_by(node));
    let places = place(&qualified.map(candidate).collect::<Vec<_>>()).or_else(|_| {
        let all: Vec<Candidate> = serving.clone().map(candidate).collect();
        let places = place(&all).map_err(|why| problem(ProblemCode::TooFewNodes, why))?;
        requirement.check(serving, code).map(|()| places)
    })?;
    let first = registry::first_members();
    let nodes = places.iter().filter_map(|node| state.nodes.get(node));
    let members = nodes.map(|node| MemberRecord::new(node, first)).collect();
    let (joining, former) = (Vec::new(), Vec::new());
    Ok(GroupRecord { id, membership_epoch: first, members, joining, former })
}

/// Assigns the next group to nodes; no change when one is pending already (an earlier try).
pub(crate) fn assign_group(
    state: &State,
    id: VolumeId,
    request: &AddGroup,
    alive: impl Fn(NodeId) -> bool,
) -> Result<Option<Change>, Problem> {
    let mut volume = state.volume(id)?.clone();
    volume.check_epoch(request.epoch)?;
    check_geometry(&volume, request.expected_geometry)?;
    if volume.pending.is_some() {
        return Ok(None);
    }
    let next = volume.groups.last().map_or(0, |group| group.id + 1);
    // The writer waits and retries: it must not stop because a node has yet to be upgraded.
    let needs = (Requirement::of(state, &volume), ProblemCode::TooFewNodes);
    volume.pending = Some(new_group(state, next, needs, alive)?);
    Ok(Some(Change::Volume(volume)))
}

fn check_geometry(volume: &VolumeRecord, expected: u64) -> Result<(), Problem> {
    if volume.geometry_epoch == expected {
        return Ok(());
    }
    let message = format!(
        "volume {} is at geometry epoch {}, not {expected}; read it again",
        volume.name, volume.geometry_epoch
    );
    Err(problem(ProblemCode::Changed, message))
}

/// Notes which members confirmed a group in which life.
pub(crate) fn confirm(
    state: &State,
    id: VolumeId,
    group: u32,
    confirmed: &[(NodeId, types::Incarnation)],
) -> Result<Option<Change>, Problem> {
    let known = state.volume(id)?;
    let mut volume = known.clone();
    let members = volume.group_mut(group).map(GroupRecord::holders_mut);
    for member in members.into_iter().flatten() {
        if let Some((_, life)) = confirmed.iter().find(|(node, _)| *node == member.node) {
            member.created = Some(*life);
        }
    }
    Ok((volume != *known).then_some(Change::Volume(volume)))
}

/// Marks the pending group as announced, once a write quorum holds it. No change when none is pending.
pub(crate) fn announce_group(state: &State, id: VolumeId) -> Result<Option<Change>, Problem> {
    let mut volume = state.volume(id)?.clone();
    let Some(pending) = &volume.pending else { return Ok(None) };
    check_held(&volume.name, pending)?;
    volume.announced = pending.id + 1;
    Ok(Some(Change::Volume(volume)))
}

/// Lets the pending group join once a write quorum holds it in the life it was assigned to.
/// `request` is checked again: the writer may have been fenced while the nodes were asked.
pub(crate) fn join_group(
    state: &State,
    id: VolumeId,
    request: Option<&AddGroup>,
) -> Result<Option<Change>, Problem> {
    let mut volume = state.volume(id)?.clone();
    if let Some(request) = request {
        volume.check_epoch(request.epoch)?;
        check_geometry(&volume, request.expected_geometry)?;
    }
    let Some(pending) = volume.pending.take() else { return Ok(None) };
    check_held(&volume.name, &pending)?;
    volume.groups.push(pending);
    volume.geometry_epoch += 1;
    Ok(Some(Change::Volume(volume)))
}

fn check_held(volume: &str, pending: &GroupRecord) -> Result<(), Problem> {
    let held = pending.members.iter().filter(|member| member.created == Some(member.assigned));
    let held = held.count();
    if !quorum::can_write(held) {
        let needed = Quorum::Write;
        let message = format!(
            "too few nodes: {held} of 6 store group {} of volume {}, {needed} are needed; \
             start more nodes and retry",
            pending.id, volume
        );
        return Err(problem(ProblemCode::TooFewNodes, message));
    }
    Ok(())
}

/// Members that have not confirmed their segment in their present life: to be asked (again).
pub(crate) fn unconfirmed(state: &State) -> Vec<(VolumeId, u32, NodeId)> {
    let mut missing = Vec::new();
    for volume in state.volumes.values() {
        for group in volume.all_groups() {
            let members = group.holders().filter(|member| {
                let life = state.nodes.get(&member.node).map(|node| node.incarnation);
                life.is_some() && life != member.created
            });
            missing.extend(members.map(|member| (volume.id, group.id, member.node)));
        }
    }
    missing
}
