//! The groups of one fork's extents. Stretches that were never written take no memory.

use types::GroupId;

const CHUNK_EXTENTS: usize = 4096;

/// No chunk ends with an unwritten extent and the last one is not empty, so equal contents are equal values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Extents(Vec<Vec<Option<GroupId>>>);

impl Extents {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, index: u32) -> Option<GroupId> {
        let (chunk, at) = split(index);
        *self.0.get(chunk)?.get(at)?
    }

    pub fn set(&mut self, index: u32, group: GroupId) {
        let (chunk, at) = split(index);
        self.0.resize(self.0.len().max(chunk + 1), Vec::new());
        let chunk = &mut self.0[chunk];
        chunk.resize(chunk.len().max(at + 1), None);
        chunk[at] = Some(group);
    }

    /// Keeps the extents below this index.
    pub fn truncate(&mut self, count: u32) {
        let (chunk, at) = split(count);
        self.0.truncate(chunk + 1);
        if let Some(last) = self.0.get_mut(chunk) {
            last.truncate(at);
            while last.pop_if(|group| group.is_none()).is_some() {}
        }
        while self.0.pop_if(|chunk| chunk.is_empty()).is_some() {}
    }

    /// The written extents in a range of indexes, with their groups.
    pub fn range(&self, first: u32, last: u32) -> impl Iterator<Item = (u32, GroupId)> {
        let chunks = self.0.iter().enumerate().take(split(last).0 + 1).skip(split(first).0);
        chunks.flat_map(move |(number, chunk)| {
            let start = (number * CHUNK_EXTENTS) as u32;
            let skipped = first.saturating_sub(start);
            let groups = chunk.get(skipped as usize..).unwrap_or_default();
            (start + skipped..=last)
                .zip(groups)
                .filter_map(|(index, group)| Some((index, (*group)?)))
        })
    }

    /// The groups of the extents from this index on, each once.
    pub fn groups_from(&self, first: u32) -> Vec<GroupId> {
        let mut groups: Vec<_> = self.range(first, u32::MAX).map(|(_, group)| group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }
}

fn split(index: u32) -> (usize, usize) {
    (index as usize / CHUNK_EXTENTS, index as usize % CHUNK_EXTENTS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_behaves_as_a_map_and_a_long_hole_costs_nothing() {
        let (mut extents, mut model, mut random) = (Extents::default(), BTreeMap::new(), 1_u64);
        for step in 0..2000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let near_a_border = |bits: u64| ((bits % 3) * 4096 + bits / 3 % 7).saturating_sub(3);
            let [index, other] = [random >> 32, random >> 44].map(|of| near_a_border(of) as u32);
            if step % 5 == 0 {
                extents.truncate(index);
                model.split_off(&index);
            } else {
                extents.set(index, GroupId(step));
                model.insert(index, GroupId(step));
            }
            assert_eq!(extents.get(other), model.get(&other).copied());
            let (first, last) = (index.min(other), index.max(other));
            let expected = model.range(first..=last).map(|(index, group)| (*index, *group));
            assert!(extents.range(first, last).eq(expected));
            let mut loaded = Extents::default();
            model.iter().for_each(|(index, group)| loaded.set(*index, *group));
            assert_eq!(extents, loaded);
        }
        extents.set(1 << 25, GroupId(1));
        assert!(extents.0.iter().map(Vec::len).sum::<usize>() <= 3 * CHUNK_EXTENTS + 1);
    }
}
