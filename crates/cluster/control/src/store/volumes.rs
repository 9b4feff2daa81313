//! The volumes' records, with an index of which node has which segments (rule C330).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use types::{Incarnation, NodeId, VolumeId};

use super::members::GroupRecord;
use super::volume::VolumeRecord;

/// A group of a volume.
pub(crate) type GroupKey = (VolumeId, u32);

/// It reads as a map. Records are replaced whole, so that the index follows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volumes {
    records: BTreeMap<VolumeId, VolumeRecord>,
    nodes: BTreeMap<NodeId, Holdings>,
    /// How many segments of a volume each of its nodes has.
    spread: BTreeMap<VolumeId, BTreeMap<NodeId, usize>>,
    /// The groups that have a joining or a former member.
    changing: BTreeSet<GroupKey>,
}

/// The segments that a node has or is to get, those of pending groups included.
#[derive(Clone, Debug, Default)]
struct Holdings {
    groups: BTreeSet<GroupKey>,
    /// How many of them each life of its disk has confirmed.
    confirmed: BTreeMap<Option<Incarnation>, usize>,
}

impl Deref for Volumes {
    type Target = BTreeMap<VolumeId, VolumeRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl PartialEq for Volumes {
    fn eq(&self, other: &Volumes) -> bool {
        self.records == other.records
    }
}

impl FromIterator<VolumeRecord> for Volumes {
    fn from_iter<I: IntoIterator<Item = VolumeRecord>>(records: I) -> Volumes {
        let mut volumes = Volumes::default();
        records.into_iter().for_each(|record| volumes.put(record));
        volumes
    }
}

fn count<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K, is_added: bool) {
    let count = counts.get(&key).copied().unwrap_or(0);
    match if is_added { count + 1 } else { count.saturating_sub(1) } {
        0 => counts.remove(&key),
        count => counts.insert(key, count),
    };
}

impl Volumes {
    /// Adds or replaces a record.
    pub fn put(&mut self, record: VolumeRecord) {
        let old = self.records.remove(&record.id);
        for (before, after) in record.changed_groups(old.as_ref()) {
            before.into_iter().for_each(|group| self.index(record.id, group, false));
            after.into_iter().for_each(|group| self.index(record.id, group, true));
        }
        self.records.insert(record.id, record);
    }

    pub fn remove(&mut self, id: &VolumeId) -> Option<VolumeRecord> {
        let old = self.records.remove(id)?;
        old.all_groups().for_each(|group| self.index(*id, group, false));
        self.spread.remove(id);
        Some(old)
    }

    /// Changes a record, if there is one.
    pub fn edit<T>(
        &mut self,
        id: VolumeId,
        edit: impl FnOnce(&mut VolumeRecord) -> T,
    ) -> Option<T> {
        let mut record = self.records.get(&id)?.clone();
        let result = edit(&mut record);
        self.put(record);
        Some(result)
    }

    fn index(&mut self, volume: VolumeId, group: &GroupRecord, is_added: bool) {
        let key = (volume, group.id);
        for member in group.holders() {
            let held = self.nodes.entry(member.node).or_default();
            match is_added {
                true => held.groups.insert(key),
                false => held.groups.remove(&key),
            };
            count(&mut held.confirmed, member.created, is_added);
            count(self.spread.entry(volume).or_default(), member.node, is_added);
        }
        match is_added && !(group.joining.is_empty() && group.former.is_empty()) {
            true => self.changing.insert(key),
            false => self.changing.remove(&key),
        };
    }

    /// A group, pending or not.
    pub fn group(&self, (volume, group): GroupKey) -> Option<&GroupRecord> {
        self.records.get(&volume)?.group(group)
    }

    /// The groups of which a node has, or is to get, a segment.
    pub fn held_by(&self, node: NodeId) -> impl Iterator<Item = GroupKey> + Clone {
        self.nodes.get(&node).into_iter().flat_map(|held| &held.groups).copied()
    }

    /// The same for one volume.
    pub fn held_of(&self, node: NodeId, volume: VolumeId) -> impl Iterator<Item = u32> {
        let held = self.nodes.get(&node).into_iter();
        held.flat_map(move |held| held.groups.range((volume, 0)..=(volume, u32::MAX)))
            .map(|key| key.1)
    }

    /// The volumes of those groups.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = VolumeId> {
        use std::ops::Bound::{Excluded, Unbounded};
        let groups = self.nodes.get(&node).map(|held| &held.groups);
        let next = move |volume: &VolumeId| {
            groups?.range((Excluded((*volume, u32::MAX)), Unbounded)).next()
        };
        let first = groups.and_then(BTreeSet::first);
        std::iter::successors(first.map(|key| key.0), move |volume| next(volume).map(|key| key.0))
    }

    /// How many those groups are.
    pub fn segments_of(&self, node: NodeId) -> usize {
        self.nodes.get(&node).map_or(0, |held| held.groups.len())
    }

    /// How many of them the node has not confirmed in this life of its disk.
    pub fn unconfirmed_by(&self, node: NodeId, life: Incarnation) -> usize {
        let confirmed = self.nodes.get(&node).and_then(|held| held.confirmed.get(&Some(life)));
        self.segments_of(node) - confirmed.copied().unwrap_or(0)
    }

    /// The nodes that have, or are to get, a segment of the volume.
    pub fn nodes_of(&self, volume: VolumeId) -> impl Iterator<Item = NodeId> + Clone {
        self.spread.get(&volume).into_iter().flat_map(BTreeMap::keys).copied()
    }

    /// The groups that have a joining or a former member.
    pub fn changing(&self) -> impl Iterator<Item = (VolumeId, &GroupRecord)> + Clone {
        self.changing.iter().filter_map(|key| Some((key.0, self.group(*key)?)))
    }
}
