//! Where new extents go, and when a volume needs another group. Pure.
//!
//! Space that was freed in any group is used again before a group is added (D26). On a large fleet, a large volume
//! fills several groups in turn (D340).

use std::collections::BTreeMap;

use types::{COPIES, GroupId, VOLUME_GROUPS_MAX};

/// The most groups that are filled in turn.
const OPEN_MAX: usize = 8;

/// Places extents in groups, given the sizes of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExtentAllocator {
    /// Pages of a group. The limit is soft: extents grow where they are.
    pub group: u64,
    /// Pages of an extent.
    pub extent: u64,
}

impl ExtentAllocator {
    /// Pages left in a group; less than an extent, or than a quarter of a small group, is none.
    fn left(self, filled: u64) -> u64 {
        let left = self.group.saturating_sub(filled);
        if left < self.extent.min(self.group / 4).max(1) { 0 } else { left }
    }

    /// How many groups are filled in turn, if the volume is on so many nodes and has so many pages.
    fn open_groups(self, nodes: usize, pages: u64) -> usize {
        let by_size =
            usize::try_from(pages / self.group.max(1)).unwrap_or(OPEN_MAX).saturating_add(1);
        ((nodes + COPIES / 3) / COPIES).clamp(1, OPEN_MAX).min(by_size)
    }

    /// Where the next extent goes: to the newest group with room. When none has, the newest takes it
    /// until another is there.
    #[must_use]
    pub fn place(self, filled: &BTreeMap<GroupId, u64>) -> GroupId {
        self.place_on(COPIES, filled)
    }

    /// The same for a volume on so many nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn place_on(self, nodes: usize, filled: &BTreeMap<GroupId, u64>) -> GroupId {
        let pages: u64 = filled.values().sum();
        let with_room = filled.iter().rev().filter(|(_, pages)| self.left(**pages) > 0);
        let open: Vec<_> = with_room.take(self.open_groups(nodes, pages)).collect();
        let turn = (pages / self.extent.max(1)).checked_rem(open.len() as u64);
        let chosen = turn.map(|turn| open[turn as usize]).or(filled.last_key_value());
        chosen.map_or(GroupId(0), |(group, _)| *group)
    }

    /// Whether the groups together have so little room that the next one should be made.
    #[must_use]
    pub fn wants_group(self, filled: &BTreeMap<GroupId, u64>) -> bool {
        self.wants_group_on(COPIES, filled)
    }

    /// The same for a volume on so many nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn wants_group_on(self, nodes: usize, filled: &BTreeMap<GroupId, u64>) -> bool {
        // It is asked many times a second, so both sums end as soon as they are large enough.
        let (mut pages, enough) = (0, self.group.saturating_mul(OPEN_MAX as u64));
        for filled in filled.values().rev() {
            pages += filled;
            if pages >= enough {
                break;
            }
        }
        let (open, mut room) = (self.open_groups(nodes, pages), 0);
        let left = filled.values().rev().map(|pages| self.left(*pages)).filter(|left| *left > 0);
        let is_short = !left.zip(1..).any(|(left, groups)| {
            room += left;
            room >= (self.group / 4).max(1) && groups >= open
        });
        is_short && (1..VOLUME_GROUPS_MAX as usize).contains(&filled.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_room_is_used_before_a_group_is_added() {
        // Groups of 1024 pages, extents of 128: filled pages by group, where the next extent goes,
        // whether another group is asked for.
        for (filled, place, wants) in [
            (&[0][..], 0, false),
            (&[768], 0, false),
            (&[769], 0, true),
            (&[1024], 0, true),
            (&[1024, 0], 1, false),
            (&[1024, 900, 800], 2, true),
            (&[1024, 700, 1000], 1, false),
            (&[0, 1024, 1024], 0, false),
            (&[800, 800, 1024], 1, false),
            (&[900, 900, 900], 2, true),
            (&[2000, 1500, 1024], 2, true),
        ] {
            let groups = filled.iter().zip(0..).map(|(pages, id)| (GroupId(id), *pages));
            let groups: BTreeMap<GroupId, u64> = groups.collect();
            let allocator = ExtentAllocator { group: 1024, extent: 128 };
            assert_eq!(allocator.place(&groups), GroupId(place), "{filled:?}");
            assert_eq!(allocator.wants_group(&groups), wants, "{filled:?}");
        }
    }

    /// The groups of the extents of one table, in order.
    fn load(nodes: usize, extents: usize) -> Vec<u32> {
        let allocator = ExtentAllocator { group: 1024, extent: 128 };
        let mut filled = BTreeMap::from([(GroupId(0), 0)]);
        let extent = |_| {
            while allocator.wants_group_on(nodes, &filled) {
                filled.insert(GroupId(filled.len() as u32), 0);
            }
            let group = allocator.place_on(nodes, &filled);
            *filled.entry(group).or_default() += 128;
            assert!(filled[&group] <= 1024);
            group.0
        };
        (0..extents).map(extent).collect()
    }

    #[test]
    fn a_load_uses_as_many_groups_at_once_as_its_nodes_and_its_size_allow() {
        for (nodes, at_once) in [(6, 1), (7, 1), (12, 2), (24, 4), (300, 8)] {
            let placed = load(nodes, 800);
            let distinct = |run: &[u32]| std::collections::BTreeSet::from_iter(run).len();
            let runs = placed[400..].chunks(at_once).map(distinct).sum::<usize>();
            assert!(runs >= 400 * 3 / 4, "{nodes} nodes: {placed:?}");
            assert!(placed.iter().all(|group| (*group as usize) < 100 + at_once));
            assert!(distinct(&placed[..8]) <= 2, "a small volume stays on few nodes");
            assert_eq!(at_once == 1, placed.is_sorted());
        }
    }

    #[test]
    fn a_group_no_larger_than_an_extent_takes_many_relations() {
        let allocator = ExtentAllocator { group: 128, extent: 128 };
        let of = |pages| BTreeMap::from([(GroupId(0), pages)]);
        assert!(!allocator.wants_group(&of(90)) && allocator.wants_group(&of(100)));
        assert!(!ExtentAllocator { group: 1, extent: 128 }.wants_group(&of(0)));
        assert!(!allocator.wants_group(&BTreeMap::new()), "group 0 comes with the volume");
    }
}
