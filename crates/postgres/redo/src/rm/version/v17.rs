//! What changed from PostgreSQL 15 to 17: one record prunes and freezes a heap page, and the index records that can
//! conflict with a standby's queries have a flag in front of their item numbers.

use pgwal::layout::op::{self, heap_flags, rm};
use pgwal::version::v17::{PRUNE_ON_ACCESS, PRUNE_VACUUM_CLEANUP, PRUNE_VACUUM_SCAN, Prune};

use crate::fault::{Res, fault};
use crate::page::{ItemId, Page};
use crate::read::{Reader, u16_at};
use crate::rm::{gist, hash, hash_meta, heap, spgist};
use crate::step::Step;

pub(super) fn redo(step: &Step<'_>, page: &mut Page<'_>) -> Option<Res<()>> {
    let is_heap2 = step.record.rmid == rm::HEAP2;
    let kind = if is_heap2 { step.op() & heap_flags::OP_MASK } else { step.op() };
    let changed = match (step.record.rmid, kind, step.block.id) {
        (rm::HEAP2, PRUNE_ON_ACCESS | PRUNE_VACUUM_SCAN | PRUNE_VACUUM_CLEANUP, 0) => {
            prune(step, page)
        }
        (rm::GIST, op::gist::DELETE, 0) => {
            deleted_items(step).and_then(|numbers| gist::delete_items(page, &numbers))
        }
        (rm::HASH, op::hash::VACUUM_ONE_PAGE, 0) => {
            deleted_items(step).and_then(|numbers| hash::delete_dead_items(page, &numbers))
        }
        (rm::HASH, op::hash::VACUUM_ONE_PAGE, 1) => deleted_items(step)
            .and_then(|numbers| hash_meta::add_tuples(page, -(numbers.len() as f64))),
        // The page is only locked: it receives no tuples and is not the freed page's predecessor.
        (rm::HASH, op::hash::SQUEEZE_PAGE, 1)
            if matches!(step.record.main.get(8..12), Some([0, 0, _, 0])) =>
        {
            return Some(Ok(()));
        }
        (rm::SPGIST, op::spgist::VACUUM_REDIRECT, 0) => spgist::vacuum_redirect(step, page, 10),
        _ => return None,
    };
    Some(changed.and_then(|()| step.stamp(page)))
}

/// `gistxlogDelete` and `xl_hash_vacuum_one_page`: horizon u32, count u16, flag u8, padding, item numbers.
fn deleted_items(step: &Step<'_>) -> Res<Vec<u16>> {
    let mut main = step.main();
    main.skip(8)?;
    main.u16s(usize::from(u16_at(step.record.main, 4)?))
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
    let mut frozen = Reader::new("frozen tuples", prune.frozen);
    for plan in prune.plans.chunks(Prune::PLAN_SIZE) {
        let mut plan = Reader::new("freeze plan", plan);
        let freeze = heap::Freeze::read(plan.u32()?, &mut plan)?;
        for _ in 0..plan.u16()? {
            freeze.apply(page, frozen.u16()?)?;
        }
    }
    frozen.finish()
}
