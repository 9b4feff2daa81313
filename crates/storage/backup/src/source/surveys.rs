//! How far every group is, kept current from what each node says has changed (rule B57). Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::changes::Mirror;
use registry::Member;
use types::{Epoch, GroupId, History, Lsn, NodeId, VolumeId};
use wire::{Extension, Message, SegmentReport};

/// What three full members of a group that follow one history say. One of them holds whatever was durable before
/// they were asked.
#[derive(Debug)]
pub struct Survey {
    /// The group.
    pub group: GroupId,
    /// The history that they follow.
    pub history: History,
    /// Their highest SCL.
    pub complete: Lsn,
    /// All members, the most complete of the three first.
    pub(super) members: Vec<Member>,
}

impl Survey {
    /// The group's members.
    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }
}

/// The last survey of each group that has answered.
#[derive(Debug, Default)]
pub struct Surveys {
    groups: BTreeMap<GroupId, Arc<Survey>>,
    by_complete: BTreeSet<(Lsn, GroupId)>,
    newest: History,
    mirrors: BTreeMap<NodeId, Mirror>,
    /// The nodes that the surveys rest on. Each is asked in every round.
    watched: BTreeMap<NodeId, Member>,
    /// The groups to survey again.
    pub(super) stale: BTreeSet<GroupId>,
    /// The number of groups and the durable point's epoch, when the last round began.
    begun: (u32, Epoch),
}

impl Surveys {
    /// Of group 0 alone.
    #[cfg(test)]
    pub(crate) fn of_one(complete: Lsn, members: Vec<Member>) -> Surveys {
        let survey = Survey { group: GroupId(0), history: History::default(), complete, members };
        Surveys { groups: [(GroupId(0), Arc::new(survey))].into(), ..Surveys::default() }
    }

    /// A group's survey.
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<&Survey> {
        self.groups.get(&group).map(Arc::as_ref)
    }

    /// All, in order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Survey>> {
        self.groups.values()
    }

    /// Those of the groups that have parts above a position, in order.
    #[must_use]
    pub fn beyond(&self, position: Lsn) -> Vec<Arc<Survey>> {
        let later = self.by_complete.iter().rev().take_while(|(complete, _)| *complete > position);
        let groups: BTreeSet<GroupId> = later.map(|(_, group)| *group).collect();
        groups.iter().map(|group| Arc::clone(&self.groups[group])).collect()
    }

    /// The highest SCL.
    #[must_use]
    pub fn bound(&self) -> Option<Lsn> {
        self.by_complete.last().map(|(complete, _)| *complete)
    }

    /// The newest history that a survey has had.
    #[must_use]
    pub fn newest_history(&self) -> &History {
        &self.newest
    }

    /// Begins a round, and returns its requests.
    pub(super) fn begin(
        &mut self,
        volume: VolumeId,
        (groups, epoch): (u32, Epoch),
    ) -> Vec<(Member, Message)> {
        let (known, earlier) = std::mem::replace(&mut self.begun, (groups, epoch));
        // Members of an older history no longer count.
        let first = if epoch == earlier { known } else { 0 };
        self.stale.extend((first..groups).map(GroupId));
        let request = |member: &Member| (member.clone(), self.request(member.node, volume));
        self.watched.values().map(request).collect()
    }

    pub(super) fn request(&self, node: NodeId, volume: VolumeId) -> Message {
        self.mirrors.get(&node).unwrap_or(&Mirror::default()).request(volume).into()
    }

    /// Takes a node's answer. False if that does not say what has changed.
    pub(super) fn hear(&mut self, member: &Member, answer: Message) -> bool {
        let mirror = self.mirrors.entry(member.node).or_default();
        let answer = match answer {
            Message::Chunk(bytes) => Extension::decode(bytes).ok(),
            _ => None,
        };
        let Some(changed) = answer.and_then(|answer| mirror.apply(answer)) else {
            self.unwatch(member.node);
            return false;
        };
        // No survey rests on a node that was not watched.
        if self.watched.insert(member.node, member.clone()).is_some() {
            self.stale.extend(changed);
        }
        true
    }

    /// The surveys that may rest on this node are made again. It is asked only if one of them needs it.
    pub(super) fn unwatch(&mut self, node: NodeId) {
        if self.watched.remove(&node).is_some() {
            let held = self.mirrors.get(&node).into_iter().flat_map(|of| of.reports().keys());
            self.stale.extend(held);
        }
    }

    pub(super) fn report(&self, node: NodeId, group: GroupId) -> Option<SegmentReport> {
        self.mirrors.get(&node)?.reports().get(&group).cloned()
    }

    pub(super) fn set(&mut self, group: GroupId, survey: Option<Survey>) {
        if let Some(old) = self.groups.remove(&group) {
            self.by_complete.remove(&(old.complete, group));
        }
        let Some(survey) = survey else { return };
        if survey.history.last_epoch() > self.newest.last_epoch() {
            self.newest = survey.history.clone();
        }
        self.by_complete.insert((survey.complete, group));
        self.groups.insert(group, Arc::new(survey));
    }

    /// Ends a round. Nodes that no longer hold anything of the volume are not asked again.
    pub(super) fn end(&mut self, again: BTreeSet<GroupId>) {
        self.stale = again;
        self.mirrors.retain(|_, mirror| !mirror.reports().is_empty());
        self.watched.retain(|node, _| self.mirrors.contains_key(node));
    }
}
