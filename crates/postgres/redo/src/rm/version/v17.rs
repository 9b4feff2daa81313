//! What changed from PostgreSQL 16 to 17: one record prunes and freezes a heap page.

use pgwal::layout::op::{self, heap_flags, rm};
use pgwal::version::v17::{PRUNE_ON_ACCESS, PRUNE_VACUUM_CLEANUP, PRUNE_VACUUM_SCAN, Prune};

use super::v16;
use crate::fault::{Res, fault};
use crate::page::{ItemId, Page};
use crate::step::Step;

pub(super) fn redo(step: &Step<'_>, page: &mut Page<'_>) -> Option<Res<()>> {
    let is_heap2 = step.record.rmid == rm::HEAP2;
    let kind = if is_heap2 { step.op() & heap_flags::OP_MASK } else { step.op() };
    match (step.record.rmid, kind, step.block.id) {
        (rm::HEAP2, PRUNE_ON_ACCESS | PRUNE_VACUUM_SCAN | PRUNE_VACUUM_CLEANUP, 0) => {
            Some(prune(step, page).and_then(|()| step.stamp(page)))
        }
        // The page is only locked: it receives no tuples and is not the freed page's predecessor.
        (rm::HASH, op::hash::SQUEEZE_PAGE, 1)
            if matches!(step.record.main.get(8..12), Some([0, 0, _, 0])) =>
        {
            Some(Ok(()))
        }
        _ => v16::redo(step, page),
    }
}

fn prune(step: &Step<'_>, page: &mut Page<'_>) -> Res<()> {
    let Some(prune) = Prune::parse(step.record.main, step.block.data) else {
        return fault!("the record is too short for what its flags announce");
    };
    page.check()?;
    for [from_low, from_high, to_low, to_high] in prune.redirected.as_chunks().0 {
        let target = ItemId::redirect(u16::from_le_bytes([*to_low, *to_high]));
        page.set_line(u16::from_le_bytes([*from_low, *from_high]), target)?;
    }
    for (numbers, line) in [(prune.dead, ItemId::DEAD), (prune.unused, ItemId::UNUSED)] {
        for number in numbers.as_chunks().0 {
            page.set_line(u16::from_le_bytes(*number), line)?;
        }
    }
    match (prune.redirected.len() + prune.dead.len() + prune.unused.len(), prune.defragments) {
        (0, _) => {}
        (_, true) => page.repair_fragmentation()?,
        (_, false) => page.truncate_lines()?,
    }
    v16::freeze(page, prune.plans, prune.frozen)
}
