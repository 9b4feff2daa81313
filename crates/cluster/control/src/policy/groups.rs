//! A protection group from its placement until it joins its volume (rules C3 to C5 and C33). Pure.

use quorum::Quorum;
use registry::{AddGroup, Problem, ProblemCode};
use types::{NodeId, VolumeId};

use crate::error::problem;
use crate::policy::engines::Requirement;
use crate::policy::placement::{Dice, place};
use crate::policy::pool::{Candidate, Pool};
use crate::store::state::{Change, GroupKey, GroupRecord, MemberRecord, State, VolumeRecord};

/// A group assigned to six nodes that meet the requirement, on their present disks. `code` is that of the error when
/// there would be enough nodes without the requirement.
pub(crate) fn new_group(
    state: &State,
    pool: &mut Pool,
    key @ (_, id): GroupKey,
    (requirement, code): (Requirement<'_>, ProblemCode),
) -> Result<GroupRecord, Problem> {
    let (record, dice) = (|node: &Candidate| &state.nodes[&node.node], &mut Dice::of(key, 0));
    let qualified: Vec<_> =
        pool.iter().filter(|node| requirement.is_met_by(record(node))).collect();
    let places = place(&qualified, dice).or_else(|_| {
        let places = place(&pool.iter().collect::<Vec<_>>(), dice);
        let places = places.map_err(|why| problem(ProblemCode::TooFewNodes, why))?;
        requirement.check(pool.iter().map(record), code).map(|()| places)
    })?;
    places.iter().for_each(|node| pool.add(*node));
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
    if next >= types::VOLUME_GROUPS_MAX {
        let message = format!(
            "volume {} has {next} groups, which is the most that a volume can have",
            volume.name
        );
        return Err(problem(ProblemCode::Invalid, message));
    }
    // The writer waits and retries: it must not stop because a node has yet to be upgraded.
    let needs = (Requirement::of(state, &volume), ProblemCode::TooFewNodes);
    volume.pending = Some(new_group(state, &mut Pool::new(state, alive), (id, next), needs)?);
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

/// The groups whose segment a node has not confirmed in the present life of its disk: it is to be asked (again).
pub(crate) fn unconfirmed(state: &State, name: NodeId) -> impl Iterator<Item = GroupKey> {
    let life = state.nodes.get(&name).map(|node| node.incarnation);
    let count = life.map_or(0, |life| state.volumes.unconfirmed_by(name, life));
    let is_missing = move |key: &GroupKey| {
        state
            .volumes
            .group(*key)
            .and_then(|group| group.holder(name))
            .is_some_and(|member| member.created != life)
    };
    state.volumes.held_by(name).filter(is_missing).take(count)
}

/// How many those are on all nodes.
pub(crate) fn count_unconfirmed(state: &State) -> usize {
    state.nodes.values().map(|node| state.volumes.unconfirmed_by(node.name, node.incarnation)).sum()
}

/// Notes that these nodes store these groups, in these lives of their disks.
pub(crate) fn confirm_all(
    state: &State,
    confirmed: &[(GroupKey, NodeId, types::Incarnation)],
) -> Vec<Change> {
    let mut volumes = std::collections::BTreeMap::new();
    for ((id, group), node, life) in confirmed {
        let Some(known) = state.volumes.get(id) else { continue };
        let volume = volumes.entry(*id).or_insert_with(|| known.clone());
        let members = volume.group_mut(*group).into_iter().flat_map(GroupRecord::holders_mut);
        members
            .filter(|member| member.node == *node)
            .for_each(|member| member.created = Some(*life));
    }
    volumes
        .into_values()
        .filter(|volume| *volume != state.volumes[&volume.id])
        .map(Change::Volume)
        .collect()
}
