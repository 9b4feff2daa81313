//! Announcements: empty batches that carry the durable point and the low-water mark, and ask members how far they are.
//!
//! A group needs to know only that its own parts are durable. Group 0 is told every durable point, for readers (rule V321).

use types::{GroupId, NodeId};

use super::Writer;
use crate::rules::Rules;

impl<R: Rules> Writer<R> {
    /// Tells the durable point and the low-water mark to the groups whose parts they have passed, and asks how far those
    /// members are that are not known to hold everything sent, because a gap that gossip fills is acknowledged only when
    /// the writer speaks again. To be called every few milliseconds while something is not durable, and now and then when idle.
    pub fn announce(&mut self) {
        self.announce_durable();
        let settled: Vec<GroupId> = self.newly_settled().collect();
        settled.into_iter().for_each(|group| self.announce_to(group));
        for group in std::mem::take(&mut self.lagging) {
            let is_up = |node| self.links.get(&node).is_some_and(|link| link.up);
            if self.lanes.get(&group).is_some_and(|lane| lane.has_laggard(is_up)) {
                self.lagging.insert(group);
                self.announce_to(group);
            }
        }
    }

    /// [`Writer::announce`], but only to group 0 and the groups that have been written since.
    #[doc(hidden)]
    pub fn announce_durable(&mut self) {
        self.announce_to(GroupId(0));
        for group in std::mem::take(&mut self.untold) {
            self.announce_to(group);
            let Some(lane) = self.lanes.get_mut(&group) else { continue };
            if lane.is_durable(&self.stamp) {
                lane.free_buffers();
                self.lagging.insert(group);
            } else {
                self.untold.insert(group);
            }
        }
    }

    /// [`Writer::announce`], but only to the groups that the low-water mark has now passed whole; true if there are any.
    #[doc(hidden)]
    pub fn announce_low_water(&mut self) -> bool {
        let is_passed = |group: &GroupId| self.ledger.last_part(*group) <= self.stamp.low_water;
        let groups: Vec<GroupId> = self.newly_settled().filter(is_passed).collect();
        groups.iter().for_each(|group| self.announce_to(*group));
        !groups.is_empty()
    }

    fn newly_settled(&self) -> impl Iterator<Item = GroupId> {
        let has_settled = |group: &GroupId| {
            self.lanes.get(group).is_some_and(|lane| lane.has_settled(&self.stamp))
        };
        self.unsettled.iter().copied().filter(has_settled)
    }

    fn announce_to(&mut self, group: GroupId) {
        if self.lanes.get_mut(&group).is_some_and(|lane| lane.announce(&self.stamp)) {
            self.unsettled.remove(&group);
        }
        self.wake(group);
    }

    /// Whether the low-water mark has passed more of some group since the last [`Writer::announce`].
    /// The members of a quiet group compact it only once they know.
    #[must_use]
    pub fn has_unannounced_low_water(&self) -> bool {
        self.newly_settled().next().is_some()
    }

    /// Has the node asked by an announcement how far it is, though nothing may be new: what it answers
    /// tells that it lives, and how quickly.
    pub fn ask(&mut self, node: NodeId) {
        let Some(link) = self.links.get(&node) else { return };
        let lane = link.groups.iter().find(|group| !self.is_rebuilt(**group, node)).copied();
        if let Some((group, lane)) =
            lane.and_then(|group| Some((group, self.lanes.get_mut(&group)?)))
        {
            lane.ask(node);
            self.wake(group);
        }
    }
}
