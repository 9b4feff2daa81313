//! Updates the upper levels of a promoted replica's free space maps. Replay changes only their leaves.
//!
//! - D236: after a promotion the server updates the levels above the leaves that are cached, among them all that replay has
//!   changed. It needs none for a map with one leaf, which it finds through the table's last page.

use std::collections::BTreeMap;
use std::ops::Range;

use pgwal::fsm::{self, SLOTS_PER_PAGE};
use pgwal::keys::{Fork, Rel};
use seam::Instance;
use seam::sql::cleanup::Command;

use crate::auxiliary::promoted_maps::map_of;
use crate::cache::local::Local;
use crate::ingest::state::Shared;

/// Leaves that one command covers, so that it holds the table's lock briefly.
const LEAVES_PER_COMMAND: u32 = 256;

/// The commands to run, by database.
pub(super) fn updates(instance: &Instance, shared: &Shared) -> BTreeMap<u32, Vec<Command>> {
    // Shared catalogs belong to no database.
    let is_large = |(rel, fork, blocks): &(Rel, Fork, u32)| {
        *fork == Fork::Main && *blocks > SLOTS_PER_PAGE && rel.database != 0
    };
    let tables: Vec<_> = shared.router().catalog.forks().filter(is_large).collect();
    let mut updates: BTreeMap<u32, Vec<Command>> = BTreeMap::new();
    for (rel, _, blocks) in tables {
        let Ok(Some(local)) = Local::open(instance, &map_of(rel)) else { continue };
        let length = local.blocks().unwrap_or(0);
        let is_cached = |block| block < length && !local.map.state(block).is_absent();
        let Rel { tablespace, database, relation } = rel;
        for Range { start: first, end } in used_ranges(blocks, is_cached) {
            let command = Command::UpdateFreeSpace { tablespace, relation, first, end };
            updates.entry(database).or_default().push(command);
        }
    }
    updates
}

/// The ranges of a table's blocks whose leaves are cached, given which blocks of its map are.
fn used_ranges(blocks: u32, is_cached: impl Fn(u32) -> bool) -> Vec<Range<u32>> {
    let mut ranges: Vec<Range<u32>> = Vec::new();
    for first in (0..blocks).step_by(SLOTS_PER_PAGE as usize) {
        let (leaf, _) = fsm::truncated(first);
        if !is_cached(leaf) {
            continue;
        }
        let end = first.saturating_add(SLOTS_PER_PAGE);
        match ranges.last_mut() {
            Some(last)
                if last.end == first
                    && first - last.start < LEAVES_PER_COMMAND * SLOTS_PER_PAGE =>
            {
                last.end = end;
            }
            _ => ranges.push(first..end),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cached_leaves_are_updated_and_in_bounded_ranges() {
        let leaves = |from: u32, to: u32| from * SLOTS_PER_PAGE..to * SLOTS_PER_PAGE;
        // The first leaf is the map's third block.
        let ranges = used_ranges(4 * SLOTS_PER_PAGE + 1, |block| block != 4);
        assert_eq!(ranges, [leaves(0, 2), leaves(3, 5)]);
        assert_eq!(used_ranges(300 * SLOTS_PER_PAGE, |_| true), [leaves(0, 256), leaves(256, 300)]);
        assert_eq!(used_ranges(u32::MAX, |block| block < 2), []);
    }
}
