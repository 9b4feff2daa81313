//! What changed from PostgreSQL 15 to 16: tuples that are frozen alike share a plan, and the index records that can
//! conflict with a standby's queries have a flag in front of their item numbers.

use pgwal::layout::op::{self, heap_flags, heap2, rm};
use pgwal::version::v17::Prune;

use crate::fault::Res;
use crate::page::Page;
use crate::read::{Reader, u16_at};
use crate::rm::{gist, hash, hash_meta, heap, spgist};
use crate::step::Step;

pub(super) fn redo(step: &Step<'_>, page: &mut Page<'_>) -> Option<Res<()>> {
    let is_heap2 = step.record.rmid == rm::HEAP2;
    let kind = if is_heap2 { step.op() & heap_flags::OP_MASK } else { step.op() };
    let changed = match (step.record.rmid, kind, step.block.id) {
        (rm::HEAP2, heap2::FREEZE_PAGE, 0) => freeze_page(step, page),
        (rm::GIST, op::gist::DELETE, 0) => {
            deleted_items(step).and_then(|numbers| gist::delete_items(page, &numbers))
        }
        (rm::HASH, op::hash::VACUUM_ONE_PAGE, 0) => {
            deleted_items(step).and_then(|numbers| hash::delete_dead_items(page, &numbers))
        }
        (rm::HASH, op::hash::VACUUM_ONE_PAGE, 1) => deleted_items(step)
            .and_then(|numbers| hash_meta::add_tuples(page, -(numbers.len() as f64))),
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

/// `xl_heap_freeze_page`: horizon u32, number of plans u16. The block has the plans, and then their tuples.
fn freeze_page(step: &Step<'_>, page: &mut Page<'_>) -> Res<()> {
    let mut data = step.data();
    let plans = data.take(usize::from(u16_at(step.record.main, 4)?) * Prune::PLAN_SIZE)?;
    freeze(page, plans, data.rest())
}

/// Applies each plan to as many of these line pointer numbers as it says.
pub(super) fn freeze(page: &mut Page<'_>, plans: &[u8], tuples: &[u8]) -> Res<()> {
    let mut tuples = Reader::new("frozen tuples", tuples);
    for plan in plans.chunks(Prune::PLAN_SIZE) {
        let mut plan = Reader::new("freeze plan", plan);
        let freeze = heap::Freeze::read(plan.u32()?, &mut plan)?;
        for _ in 0..plan.u16()? {
            freeze.apply(page, tuples.u16()?)?;
        }
    }
    tuples.finish()
}
