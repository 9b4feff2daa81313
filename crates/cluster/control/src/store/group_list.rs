//! A volume's groups. Copies of the list share their records, so that changing or comparing a volume of thousands of
//! groups costs little (rule C330).

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::members::GroupRecord;

/// A group's index is its number.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupList(Arc<Vec<Arc<GroupRecord>>>);

#[cfg(test)]
thread_local!(static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });

fn visit(group: &Arc<GroupRecord>) -> &GroupRecord {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
    group
}

impl GroupList {
    /// How many groups this thread has looked at.
    #[cfg(test)]
    pub fn visits() -> u64 {
        VISITS.get()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = &GroupRecord> + ExactSizeIterator + Clone {
        self.0.iter().map(visit)
    }

    pub fn get(&self, index: usize) -> Option<&GroupRecord> {
        self.0.get(index).map(visit)
    }

    pub fn first(&self) -> Option<&GroupRecord> {
        self.get(0)
    }

    pub fn last(&self) -> Option<&GroupRecord> {
        self.iter().next_back()
    }

    pub fn get_mut(&mut self, index: usize) -> Option<&mut GroupRecord> {
        Arc::make_mut(&mut self.0).get_mut(index).map(Arc::make_mut)
    }

    pub fn push(&mut self, group: GroupRecord) {
        Arc::make_mut(&mut self.0).push(Arc::new(group));
    }

    /// The indexes at which the lists differ, or which only one of them has.
    pub fn differences<'a>(&'a self, other: &'a GroupList) -> impl Iterator<Item = usize> + 'a {
        let count = if Arc::ptr_eq(&self.0, &other.0) { 0 } else { self.len().max(other.len()) };
        (0..count).filter(|index| match (self.0.get(*index), other.0.get(*index)) {
            (Some(ours), Some(theirs)) => !Arc::ptr_eq(ours, theirs) && ours != theirs,
            _ => true,
        })
    }
}

impl PartialEq for GroupList {
    fn eq(&self, other: &GroupList) -> bool {
        self.differences(other).next().is_none()
    }
}

impl Eq for GroupList {}

impl Index<usize> for GroupList {
    type Output = GroupRecord;

    fn index(&self, index: usize) -> &GroupRecord {
        &self.0[index]
    }
}

impl IndexMut<usize> for GroupList {
    fn index_mut(&mut self, index: usize) -> &mut GroupRecord {
        self.get_mut(index).expect("the group exists")
    }
}

impl FromIterator<GroupRecord> for GroupList {
    fn from_iter<I: IntoIterator<Item = GroupRecord>>(groups: I) -> GroupList {
        GroupList(Arc::new(groups.into_iter().map(Arc::new).collect()))
    }
}

impl<const N: usize> From<[GroupRecord; N]> for GroupList {
    fn from(groups: [GroupRecord; N]) -> GroupList {
        groups.into_iter().collect()
    }
}

impl Serialize for GroupList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for GroupList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<GroupList, D::Error> {
        Ok(Vec::<GroupRecord>::deserialize(deserializer)?.into_iter().collect())
    }
}
