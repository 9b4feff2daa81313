//! What changed from PostgreSQL 17 to 18: vacuuming a B-tree page also clears its vacuum cycle ID.

use pgwal::layout::op::{self, rm};

use super::v17;
use crate::fault::Res;
use crate::page::Page;
use crate::rm::btree;
use crate::step::Step;

pub(super) fn redo(step: &Step<'_>, page: &mut Page<'_>) -> Option<Res<()>> {
    match (step.record.rmid, step.op(), step.block.id) {
        (rm::BTREE, op::btree::VACUUM, 0) => {
            Some(btree::redo(step, page).and_then(|()| btree::clear_cycle(page)))
        }
        _ => v17::redo(step, page),
    }
}
