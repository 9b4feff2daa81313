//! Who has to hear of which change (rules C15, C331 and C332). In memory only: in a new term everybody hears everything.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, VolumeId};

use crate::policy::staleness::describe;
use crate::store::membership::Membership;
use crate::store::state::{Change, GroupKey, GroupRecord, State, VolumeRecord};

/// The number of the last change that concerns each volume, group and node.
pub(super) struct News {
    /// The first number of this term, which no other term has had.
    first: u64,
    current: u64,
    volumes: BTreeMap<VolumeId, OfVolume>,
    nodes: BTreeMap<NodeId, OfNode>,
    deleted: BTreeMap<VolumeId, u64>,
}

#[derive(Default)]
struct OfVolume {
    last: u64,
    groups: Vec<u64>,
}

#[derive(Default)]
struct OfNode {
    last: u64,
    /// The segments that it has lost, until it has heard that.
    left: BTreeMap<GroupKey, u64>,
}

impl News {
    pub fn new(random: u64) -> News {
        // Room to count, and never zero, which instances begin with.
        let first = (random >> 2) + 1;
        let (volumes, nodes, deleted) = Default::default();
        News { first, current: first, volumes, nodes, deleted }
    }

    /// A number that somebody has been given in this term.
    pub fn known(&self, news: Option<u64>) -> Option<u64> {
        news.filter(|news| (self.first..=self.current).contains(news))
    }

    pub fn of_volume(&self, volume: VolumeId) -> u64 {
        self.volumes.get(&volume).map_or(self.first, |of| of.last)
    }

    pub fn of_group(&self, (volume, group): GroupKey) -> u64 {
        self.volumes.get(&volume).and_then(|of| of.groups.get(group as usize)).copied().unwrap_or(0)
    }

    pub fn of_node(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(self.first, |of| of.last)
    }

    pub fn of_deletion(&self, volume: VolumeId) -> u64 {
        self.deleted.get(&volume).copied().unwrap_or(0)
    }

    /// The groups of a volume that have changed since.
    pub fn groups_since(&self, volume: VolumeId, since: u64) -> impl Iterator<Item = usize> {
        let of = self.volumes.get(&volume).filter(|of| of.last > since);
        let groups = of.into_iter().flat_map(|of| of.groups.iter().enumerate());
        groups.filter(move |(_, news)| **news > since).map(|(index, _)| index)
    }

    /// The segments that a node has lost since.
    pub fn left_since(&mut self, node: NodeId, since: u64) -> Vec<GroupKey> {
        let Some(of) = self.nodes.get_mut(&node) else { return Vec::new() };
        of.left.retain(|_, news| *news > since);
        of.left.keys().copied().collect()
    }

    /// Notes a change, before `state` has it.
    pub fn note(&mut self, state: &State, change: &Change) {
        self.current += 1;
        match change {
            Change::Node(node) => {
                let known = state.nodes.get(&node.name);
                let place = (node.az, &node.address, node.incarnation);
                if known.is_none_or(|known| (known.az, &known.address, known.incarnation) != place)
                {
                    for key in state.volumes.held_by(node.name) {
                        state
                            .volumes
                            .group(key)
                            .into_iter()
                            .for_each(|group| self.note_group(key.0, group));
                    }
                }
                if known.is_none_or(|known| known.duty != node.duty) {
                    self.note_nodes([node.name]);
                }
            }
            Change::Global(record) => {
                let known = state.globals.get(&record.config.id);
                if known.map(Membership::kept_on_nodes) != Some(record.kept_on_nodes()) {
                    let volumes =
                        known.into_iter().map(|known| known.volume).chain([record.volume]);
                    volumes.for_each(|volume| self.note_description(state, volume));
                }
            }
            Change::Volume(volume) => self.note_volume(state, volume),
            Change::Deleted(deleted) => {
                self.volumes.remove(&deleted.id);
                self.deleted.insert(deleted.id, self.current);
                self.note_nodes(deleted.nodes.iter().copied());
            }
        }
    }

    /// The nodes have confirmed this volume's record, and are now sent their segments of it (rule C32).
    pub fn note_confirmed(&mut self, volume: &VolumeRecord) {
        self.current += 1;
        volume.all_groups().for_each(|group| self.note_group(volume.id, group));
    }

    fn note_volume(&mut self, state: &State, volume: &VolumeRecord) {
        let old = state.volumes.get(&volume.id);
        if old.is_none_or(|old| describe(state, old) != describe(state, volume)) {
            self.note_description(state, volume.id);
        }
        let joined = old.map_or(0, |old| old.groups.len())..volume.groups.len();
        for (before, after) in volume.changed_groups(old) {
            let holders = |group: Option<&GroupRecord>| -> BTreeSet<_> {
                let holders = group.into_iter().flat_map(GroupRecord::holders);
                holders.map(|member| (member.node, member.assigned, member.since)).collect()
            };
            let epoch = |group: Option<&GroupRecord>| group.map(|group| group.membership_epoch);
            let has_joined = after.is_some_and(|group| joined.contains(&(group.id as usize)));
            // Confirmations and former members are shown to nobody.
            if has_joined || epoch(before) != epoch(after) || holders(before) != holders(after) {
                before.into_iter().for_each(|before| self.note_leavers(volume.id, before, after));
                after.into_iter().for_each(|group| self.note_group(volume.id, group));
            }
        }
    }

    fn note_leavers(
        &mut self,
        volume: VolumeId,
        before: &GroupRecord,
        after: Option<&GroupRecord>,
    ) {
        let nodes = before.holders().map(|member| member.node);
        for node in nodes.filter(|node| after.is_none_or(|after| after.holder(*node).is_none())) {
            let of = self.nodes.entry(node).or_default();
            of.last = self.current;
            of.left.insert((volume, before.id), self.current);
        }
    }

    fn note_description(&mut self, state: &State, volume: VolumeId) {
        self.volumes.entry(volume).or_default().last = self.current;
        self.note_nodes(state.volumes.nodes_of(volume));
    }

    fn note_group(&mut self, volume: VolumeId, group: &GroupRecord) {
        let (of, index) = (self.volumes.entry(volume).or_default(), group.id as usize);
        of.groups.resize(of.groups.len().max(index + 1), 0);
        (of.last, of.groups[index]) = (self.current, self.current);
        self.note_nodes(group.holders().map(|member| member.node));
    }

    fn note_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        nodes.into_iter().for_each(|node| self.nodes.entry(node).or_default().last = self.current);
    }
}
