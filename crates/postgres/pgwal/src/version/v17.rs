//! What changed from PostgreSQL 16 to 17.

use super::{Formats, v16};
use crate::layout::op::rm;

/// XLOG: marks the redo point of an online checkpoint. It changes nothing.
pub const CHECKPOINT_REDO: u8 = 0xe0;
/// Heap2: a query pruned a page. The three pruning types differ only in name; see [`Prune`].
pub const PRUNE_ON_ACCESS: u8 = 0x10;
/// Heap2: VACUUM pruned or froze a page in its first pass.
pub const PRUNE_VACUUM_SCAN: u8 = 0x20;
/// Heap2: VACUUM freed dead line pointers in its second pass.
pub const PRUNE_VACUUM_CLEANUP: u8 = 0x30;
/// A flag of Heap2 VISIBLE, since 16, for logical decoding on standbys. It is not a bit of the visibility map.
pub const VISIBLE_CATALOG_REL: u8 = 0x04;

pub(super) const FORMATS: Formats = Formats {
    major: 17,
    page_magic: 0xD116,
    catalog_version: 202_406_281,
    control_version: 1700,
    checkpoint_wal_level_at: Some(20),
    slru_page_number_size: 8,
    two_phase_names_have_epoch: true,
    slot_version: 5,
    changed_kinds: &[
        (rm::XLOG, CHECKPOINT_REDO, "CHECKPOINT_REDO"),
        (rm::HEAP2, PRUNE_ON_ACCESS, "PRUNE_ON_ACCESS"),
        (rm::HEAP2, PRUNE_VACUUM_SCAN, "PRUNE_VACUUM_SCAN"),
        (rm::HEAP2, PRUNE_VACUUM_CLEANUP, "PRUNE_VACUUM_CLEANUP"),
    ],
    ..v16::FORMATS
};

/// The parts of a pruning record (`xl_heap_prune`), in the order of its block data. Line pointer numbers are
/// little-endian `u16`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Prune<'a> {
    /// The server held a cleanup lock, so it also defragmented the page.
    pub defragments: bool,
    /// Freeze plans (`xlhp_freeze_plan`) of [`Prune::PLAN_SIZE`] bytes each.
    pub plans: &'a [u8],
    /// Pairs of a line pointer and its new target.
    pub redirected: &'a [u8],
    /// Line pointers that become dead.
    pub dead: &'a [u8],
    /// Line pointers that become unused.
    pub unused: &'a [u8],
    /// The tuples to freeze, plan by plan.
    pub frozen: &'a [u8],
}

impl<'a> Prune<'a> {
    /// Size of a freeze plan.
    pub const PLAN_SIZE: usize = 12;

    const CLEANUP_LOCK: u8 = 0x04;
    const HAS_FREEZE_PLANS: u8 = 0x10;
    const HAS_REDIRECTIONS: u8 = 0x20;
    const HAS_DEAD_ITEMS: u8 = 0x40;
    const HAS_NOW_UNUSED_ITEMS: u8 = 0x80;

    /// Parses a record's main data and the data of its block; `None` if either is too short.
    #[must_use]
    pub fn parse(main: &[u8], mut data: &'a [u8]) -> Option<Prune<'a>> {
        let flags = *main.get(1)?;
        let mut array = |flag: u8, header: usize, size: usize| -> Option<&'a [u8]> {
            if flags & flag == 0 {
                return Some(&[]);
            }
            let count = usize::from(u16::from_le_bytes(*data.first_chunk()?));
            let (array, rest) = data.get(header..)?.split_at_checked(count * size)?;
            data = rest;
            Some(array)
        };
        let plans = array(Prune::HAS_FREEZE_PLANS, 4, Prune::PLAN_SIZE)?;
        let redirected = array(Prune::HAS_REDIRECTIONS, 2, 4)?;
        let dead = array(Prune::HAS_DEAD_ITEMS, 2, 2)?;
        let unused = array(Prune::HAS_NOW_UNUSED_ITEMS, 2, 2)?;
        let defragments = flags & Prune::CLEANUP_LOCK != 0;
        Some(Prune { defragments, plans, redirected, dead, unused, frozen: data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pruning_record_has_the_parts_that_its_flags_name() {
        let data = [1, 0, 5, 0, 6, 0, 2, 0, 7, 0, 8, 0];
        let prune = Prune::parse(&[0, 0xa4], &data).expect("well-formed");
        assert!(prune.defragments && prune.plans.is_empty() && prune.dead.is_empty());
        assert_eq!((prune.redirected, prune.unused), (&data[2..6], &data[8..]));
        assert!((0..data.len()).all(|cut| Prune::parse(&[0, 0xa4], &data[..cut]).is_none()));
    }
}
