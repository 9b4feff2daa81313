//! Range deletions, indexed so that a read does not look at all of them. Dropping a table leaves several, so memory
//! and page files may each have hundreds of thousands.

use std::ops::Deref;

use types::PageKey;

use crate::version::RangeDelete;

/// New deletions that may stay unsorted however few there are in all.
const UNSORTED_MIN: usize = 64;

/// Deletions in no particular order.
#[derive(Default)]
pub(crate) struct Deletes {
    /// Sorted by first key as far as `reach` goes; the newest follow unsorted.
    all: Vec<RangeDelete>,
    /// For each sorted deletion, the furthest that it or an earlier one reaches.
    reach: Vec<PageKey>,
}

impl Deletes {
    pub(crate) fn new(all: Vec<RangeDelete>) -> Deletes {
        let mut deletes = Deletes { all, reach: Vec::new() };
        deletes.sort();
        deletes
    }

    pub(crate) fn push(&mut self, delete: RangeDelete) {
        self.all.push(delete);
        // This balances the cost of sorting against that of every read.
        if self.all.len() - self.reach.len() > UNSORTED_MIN + 2 * self.all.len().isqrt() {
            self.sort();
        }
    }

    pub(crate) fn retain(&mut self, keep: impl FnMut(&RangeDelete) -> bool) {
        let before = self.all.len();
        self.all.retain(keep);
        if self.all.len() != before {
            self.sort();
        }
    }

    /// The deletions that cover `key`, and few others.
    pub(crate) fn around(&self, key: &PageKey) -> impl Iterator<Item = &RangeDelete> + use<'_> {
        let (sorted, newest) = self.all.split_at(self.reach.len());
        let from = self.reach.partition_point(|reach| reach <= key);
        let upto = sorted.partition_point(|delete| delete.from <= *key);
        sorted.get(from..upto).unwrap_or_default().iter().chain(newest)
    }

    fn sort(&mut self) {
        self.all.sort_by_key(|delete| delete.from);
        let furthest = |reach: &mut PageKey, delete: &RangeDelete| {
            *reach = delete.to.max(*reach);
            Some(*reach)
        };
        self.reach.clear();
        self.reach.extend(self.all.iter().scan(PageKey::MIN, furthest));
    }
}

impl Deref for Deletes {
    type Target = [RangeDelete];

    fn deref(&self) -> &[RangeDelete] {
        &self.all
    }
}
