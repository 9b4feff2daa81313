//! One group's members, from what the answering nodes and the old store remember of them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use quorum::Quorum;
use registry::{CopyMember, Inventory, Member, SegmentCopy, SegmentPlace};
use types::{COPIES, Incarnation, NodeId};

use crate::store::state::{FormerRecord, GroupRecord, JoiningRecord, MemberRecord, NodeRecord};

/// Recovered epochs start this far above the newest found. A node that is away, or a running instance, may know of
/// epochs that no answering node has seen, and none of those may be issued again.
pub(super) const EPOCH_GAP: u64 = 100_000;
/// The disk of a node that has not been seen.
pub(super) const UNKNOWN_DISK: Incarnation = NodeRecord::UNKNOWN_DISK;

/// A node, and the membership epoch that gave it its slot.
type Holder = (NodeId, u64);

/// A member set as one source remembers it.
struct View {
    epoch: u64,
    members: Vec<Holder>,
    /// With the slot that each is to take. A segment does not store that; a node's metadata does.
    joining: Vec<(Option<usize>, Holder)>,
}

/// Everything known of one group.
#[derive(Default)]
pub(super) struct GroupFacts<'a> {
    views: Vec<View>,
    /// Each copy, and the disk that it is on.
    copies: BTreeMap<NodeId, (&'a SegmentCopy, Incarnation)>,
    former: BTreeSet<NodeId>,
}

impl<'a> GroupFacts<'a> {
    pub(super) fn add_copy(&mut self, on: &Inventory, copy: &'a SegmentCopy) {
        self.copies.insert(on.node.name, (copy, on.node.incarnation));
        let holder = |member: &CopyMember| (member.node, member.since);
        self.views.push(View {
            epoch: copy.membership_epoch,
            members: copy.members.iter().map(holder).collect(),
            joining: copy.joining.iter().map(|member| (None, holder(member))).collect(),
        });
    }

    pub(super) fn add_place(&mut self, place: &SegmentPlace) {
        let holder = |member: &Member| (member.node, member.since);
        self.views.push(View {
            epoch: place.membership_epoch,
            members: place.members.iter().map(holder).collect(),
            joining: place
                .joining
                .iter()
                .map(|one| (Some(one.place), holder(&one.member)))
                .collect(),
        });
    }

    pub(super) fn add_record(&mut self, group: &GroupRecord) {
        let holder = |member: &MemberRecord| (member.node, member.since);
        self.former.extend(group.former.iter().map(|former| former.node));
        self.views.push(View {
            epoch: group.membership_epoch,
            members: group.members.iter().map(holder).collect(),
            joining: group
                .joining
                .iter()
                .map(|one| (Some(one.place), holder(&one.member)))
                .collect(),
        });
    }

    pub(super) fn copies(&self) -> impl Iterator<Item = &'a SegmentCopy> {
        self.copies.values().map(|(copy, _)| *copy)
    }

    /// Every node that any source names.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        let named = self.views.iter().flat_map(|view| {
            view.members
                .iter()
                .chain(view.joining.iter().map(|(_, holder)| holder))
                .map(|(node, _)| *node)
        });
        named.chain(self.copies.keys().copied()).chain(self.former.iter().copied()).collect()
    }

    fn copy_of(&self, (node, since): Holder) -> Option<(&'a SegmentCopy, Incarnation)> {
        self.copies.get(&node).copied().filter(|(copy, _)| copy.since == since)
    }

    /// The newest member set. Two differ at the same epoch only if a group was created and never used.
    fn newest(&self) -> Option<&View> {
        let rank = |view: &&View| {
            let copies = view.members.iter().filter_map(|holder| self.copy_of(*holder));
            let used = copies.clone().filter(|(copy, _)| copy.is_used()).count();
            (view.epoch, used, copies.count(), view.joining.iter().all(|(slot, _)| slot.is_some()))
        };
        self.views.iter().filter(|view| view.members.len() == COPIES).max_by_key(rank)
    }

    /// How many of the newest members are among these nodes.
    pub(super) fn members_among(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let members = self.newest().into_iter().flat_map(|view| &view.members);
        members.filter(|(node, _)| nodes.contains(node)).count()
    }

    /// The group's record, if `needed` of its members answered and three have a complete copy; otherwise what is missing.
    pub(super) fn decide(
        &self,
        id: u32,
        answered: &BTreeSet<NodeId>,
        needed: Quorum,
    ) -> Result<GroupRecord, String> {
        let view = self.newest().ok_or("none of its members answered")?;
        let copies = view.members.iter().filter_map(|holder| self.copy_of(*holder));
        let complete = copies.filter(|(copy, _)| copy.full).count();
        let present = self.members_among(answered);
        if !needed.is_met(present) || !quorum::can_recover(complete) {
            let silent = view.members.iter().filter(|(node, _)| !answered.contains(node));
            let silent: Vec<&str> = silent.map(|(node, _)| node.as_str()).collect();
            return Err(format!(
                "{present} of 6 members answered ({needed} needed) and {complete} have a complete copy \
                 ({} needed); not answering: {}",
                Quorum::Read,
                if silent.is_empty() { "none".to_owned() } else { silent.join(" ") }
            ));
        }
        // Assigned to no disk: a member without its copy rebuilds it, and never starts with an empty one that votes.
        let record = |holder: Holder| MemberRecord {
            node: holder.0,
            assigned: UNKNOWN_DISK,
            created: self.copy_of(holder).map(|(_, disk)| disk),
            since: holder.1,
        };
        // A replacement whose slot is unknown is cancelled; the control plane starts it again if it is needed.
        let joining = view.joining.iter().filter_map(|(slot, holder)| {
            Some(JoiningRecord {
                moved_for: None,
                place: slot.filter(|slot| *slot < COPIES)?,
                member: record(*holder),
            })
        });
        let mut group = GroupRecord {
            id,
            membership_epoch: view.epoch.saturating_add(EPOCH_GAP),
            members: view.members.iter().copied().map(record).collect(),
            joining: joining.collect(),
            former: Vec::new(),
        };
        // Only copies from member sets up to this one are removed. A newer one, on a node that is away, is kept.
        let left = self.nodes().into_iter().filter(|node| group.holder(*node).is_none());
        group.former =
            left.map(|node| FormerRecord { node, by: view.epoch.saturating_add(1) }).collect();
        Ok(group)
    }
}
