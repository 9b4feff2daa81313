//! A volume's members, from the control plane's description.

use std::collections::BTreeMap;

use registry::{GroupInfo, Member, VolumeInfo};
use types::{COPIES, Holder, Members, MembershipEpoch, NodeId, Place};

/// A group's members; `None` when there are not six, or a node has two places.
#[must_use]
pub fn members(info: &GroupInfo) -> Option<Members> {
    let holder = |of: &Member| Holder { node: of.node, since: MembershipEpoch(of.since) };
    let place = |(index, member): (usize, &Member)| {
        let joins = info.joining.iter().find(|joining| joining.place == index);
        let joining = joins.map(|joining| holder(&joining.member));
        Place { present: holder(member), joining }
    };
    let places: Vec<Place> = info.members.iter().enumerate().map(place).collect();
    Members::new(<[Place; COPIES]>::try_from(places.as_slice()).ok()?)
}

/// The address of every node that holds a segment of the volume.
#[must_use]
pub fn addresses(volume: &VolumeInfo) -> BTreeMap<NodeId, String> {
    let members = volume.groups.iter().flat_map(GroupInfo::holders);
    members.map(|member| (member.node, member.address.clone())).collect()
}
