//! The records as the API shows them to nodes and instances. Pure.

use registry::{GroupInfo, Joining, Member, SegmentPlace, VolumeInfo};
use types::{NodeId, VolumeId};

use crate::store::state::{GroupKey, GroupRecord, MemberRecord, State, VolumeRecord};

/// The segments that a node is to hold.
pub(crate) fn segments(state: &State, name: NodeId) -> Vec<SegmentPlace> {
    segments_among(state, name, state.volumes.held_by(name))
}

/// The same of these groups.
pub(crate) fn segments_among(
    state: &State,
    name: NodeId,
    groups: impl Iterator<Item = GroupKey>,
) -> Vec<SegmentPlace> {
    let place = |key: GroupKey| {
        let group = state.volumes.group(key)?;
        segment_place(state, key.0, group, group.holder(name)?)
    };
    groups.filter_map(place).collect()
}

/// The order to one member to hold a group; none while the node is unknown.
pub(crate) fn segment_place(
    state: &State,
    volume: VolumeId,
    group: &GroupRecord,
    member: &MemberRecord,
) -> Option<SegmentPlace> {
    let node = state.nodes.get(&member.node)?;
    Some(SegmentPlace {
        volume,
        group: group.id,
        membership_epoch: group.membership_epoch,
        members: group.members.iter().filter_map(|member| member_info(state, member)).collect(),
        joining: joining(state, group),
        fresh: member.is_fresh_on(node),
    })
}

fn member_info(state: &State, member: &MemberRecord) -> Option<Member> {
    let node = state.nodes.get(&member.node)?;
    Some(Member {
        node: node.name,
        az: node.az,
        address: node.address.clone(),
        incarnation: node.incarnation,
        since: member.since,
    })
}

fn joining(state: &State, group: &GroupRecord) -> Vec<Joining> {
    let known = group.joining.iter().filter_map(|joining| {
        Some(Joining { place: joining.place, member: member_info(state, &joining.member)? })
    });
    known.collect()
}

/// The volume as the API shows it.
pub(crate) fn volume_info(state: &State, volume: &VolumeRecord) -> VolumeInfo {
    volume_with(state, volume, volume.groups.iter())
}

/// The same with only these groups.
pub(crate) fn volume_with<'a>(
    state: &State,
    volume: &VolumeRecord,
    groups: impl Iterator<Item = &'a GroupRecord>,
) -> VolumeInfo {
    VolumeInfo {
        cluster: state.cluster,
        id: volume.id,
        name: volume.name.clone(),
        epoch: volume.epoch,
        timeline: volume.timeline,
        geometry_epoch: volume.geometry_epoch,
        group_bytes: volume.group_bytes,
        limit_bytes: volume.limit_bytes,
        initialized: volume.initialized,
        writer: volume.writer.clone(),
        next_writer: volume.switch.as_ref().map(|switch| switch.to.clone()),
        groups: groups.map(|group| group_info(state, group)).collect(),
    }
}

pub(crate) fn group_info(state: &State, group: &GroupRecord) -> GroupInfo {
    GroupInfo {
        id: group.id,
        membership_epoch: group.membership_epoch,
        members: group.members.iter().filter_map(|member| member_info(state, member)).collect(),
        joining: joining(state, group),
    }
}
