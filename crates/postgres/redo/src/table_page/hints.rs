//! Sets the hints that a reader of a page would set (rule X23), so that reading it does not dirty it.

use super::{Header, TablePage};
use crate::tuple::{HEAP_ITEMS_MAX, MOVED_PARTITIONS, bits, xid_precedes};

/// How a transaction has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It has committed.
    Committed,
    /// It was rolled back, or a crash has cut it off.
    Aborted,
}

impl Header {
    /// Whether `t_ctid` is one that a table's tuple has once its insertion is decided.
    fn is_linked(&self, block: u32) -> bool {
        let (_, item) = self.next;
        let has_successor = (1..=HEAP_ITEMS_MAX).contains(&item) || item == MOVED_PARTITIONS.item;
        self.next == (block, self.number) || (self.xmax != 0 && has_successor)
    }

    /// Its `t_infomask` with what is known of its transactions.
    fn hinted(&self, outcome_of: &mut impl FnMut(u32) -> Option<Outcome>) -> u16 {
        let mut infomask = self.infomask;
        if infomask & bits::XMIN_FROZEN == 0 {
            infomask |= match outcome_of(self.xmin) {
                Some(Outcome::Committed) => bits::XMIN_COMMITTED,
                Some(Outcome::Aborted) => bits::XMIN_INVALID,
                None => 0,
            };
        }
        let is_open = infomask & bits::XMAX_COMMITTED == 0 && !self.has_multixact();
        if infomask & bits::XMIN_COMMITTED != 0 && self.has_deleter() && is_open {
            infomask |= match outcome_of(self.xmax) {
                Some(Outcome::Committed) => bits::XMAX_COMMITTED,
                Some(Outcome::Aborted) => bits::XMAX_INVALID,
                None => 0,
            };
        }
        infomask
    }
}

impl TablePage<'_> {
    /// Sets the hints of the page with this number. `outcome_of` answers only for a transaction that no new snapshot
    /// takes for running, and whose commit is durable. Returns whether the page has changed.
    pub fn set_hints(
        &mut self,
        block: u32,
        mut outcome_of: impl FnMut(u32) -> Option<Outcome>,
    ) -> bool {
        let mut has_changed = false;
        for index in 0..self.tuples.len() {
            let tuple = self.tuples[index];
            if tuple.infomask & bits::MOVED != 0 || !tuple.is_linked(block) {
                continue;
            }
            let infomask = tuple.hinted(&mut outcome_of);
            if infomask != tuple.infomask {
                self.set_infomask(index, infomask);
                has_changed = true;
            }
        }
        self.advance_prune_hint() || has_changed
    }

    /// Redo leaves `pd_prune_xid` as it was when it prunes. A reader would then try again, find nothing, and correct it.
    fn advance_prune_hint(&mut self) -> bool {
        let is_opaque = |tuple: &Header| {
            tuple.infomask & bits::XMIN_FROZEN == bits::XMIN_INVALID
                || (tuple.has_deleter() && tuple.has_multixact())
        };
        let stored = self.page.prune_xid();
        if stored == 0 || self.tuples.iter().any(is_opaque) {
            return false;
        }
        let deleters = self.tuples.iter().filter(|tuple| tuple.has_deleter());
        let older = |oldest, xid| if xid_precedes(xid, oldest) { xid } else { oldest };
        let oldest = deleters.map(|tuple| tuple.xmax).reduce(older).unwrap_or(0);
        self.page.set_prune_xid(oldest);
        oldest != stored
    }
}
