//! Range deletions, indexed so that a read does not look at all of them. Dropping a table leaves several, so memory
//! and page files may each have hundreds of thousands.

use std::ops::{Deref, Range};

use types::PageKey;

use super::version::RangeDelete;

/// New deletions are sorted once there are this many.
const UNSORTED_MAX: usize = 64;

/// Deletions in no particular order.
#[derive(Default)]
pub(crate) struct Deletes {
    /// Runs that are sorted by first key, as far as `reach` goes; the newest follow unsorted.
    all: Vec<RangeDelete>,
    /// For each sorted deletion, the furthest that it or an earlier one of its run reaches.
    reach: Vec<PageKey>,
    /// Each is longer than the next, and is sorted again only when it at least doubles.
    runs: Vec<Range<usize>>,
}

impl Deletes {
    pub(crate) fn new(all: Vec<RangeDelete>) -> Deletes {
        let mut deletes = Deletes { all, ..Deletes::default() };
        deletes.sort_from(0);
        deletes
    }

    pub(crate) fn push(&mut self, delete: RangeDelete) {
        self.all.push(delete);
        let (mut start, end) = (self.reach.len(), self.all.len());
        if end - start < UNSORTED_MAX {
            return;
        }
        while let Some(run) = self.runs.pop_if(|run| run.len() <= end - start) {
            start = run.start;
        }
        self.sort_from(start);
    }

    pub(crate) fn retain(&mut self, keep: impl FnMut(&RangeDelete) -> bool) {
        let before = self.all.len();
        self.all.retain(keep);
        if self.all.len() != before {
            self.runs.clear();
            self.sort_from(0);
        }
    }

    /// The deletions that cover `key`, and few others.
    pub(crate) fn around(&self, key: &PageKey) -> impl Iterator<Item = &RangeDelete> + use<'_> {
        let key = *key;
        let sorted = self.runs.iter().flat_map(move |run| {
            let (deletes, reach) = (&self.all[run.clone()], &self.reach[run.clone()]);
            let from = reach.partition_point(|reach| *reach <= key);
            let upto = deletes.partition_point(|delete| delete.from <= key);
            deletes.get(from..upto).unwrap_or_default()
        });
        sorted.chain(&self.all[self.reach.len()..])
    }

    /// Makes one run of all deletions from `start` on, where the last run ends.
    fn sort_from(&mut self, start: usize) {
        self.reach.truncate(start);
        let run = &mut self.all[start..];
        if run.is_empty() {
            return;
        }
        run.sort_by_key(|delete| delete.from);
        let furthest = |reach: &mut PageKey, delete: &RangeDelete| {
            *reach = delete.to.max(*reach);
            Some(*reach)
        };
        self.reach.extend(run.iter().scan(PageKey::MIN, furthest));
        self.runs.push(start..self.all.len());
    }
}

impl Deref for Deletes {
    type Target = [RangeDelete];

    fn deref(&self) -> &[RangeDelete] {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use types::{Epoch, Span};

    use super::*;

    fn key(number: u32) -> PageKey {
        let mut key = PageKey::MIN;
        key.0[..4].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Scattered ranges, most of them short.
    fn delete(number: u32) -> RangeDelete {
        let from = number * 7919 % 10_007;
        let to = from + if number.is_multiple_of(500) { 300 } else { 1 + number % 3 };
        RangeDelete { from: key(from), to: key(to), span: Span::ZERO, number, epoch: Epoch(1) }
    }

    #[test]
    fn every_covering_deletion_is_found_in_logarithmically_many_runs() {
        let mut deletes = Deletes::new((0..100).map(delete).collect());
        for number in 100..5_000 {
            deletes.push(delete(number));
            if number == 3_000 {
                deletes.retain(|delete| delete.number % 4 != 1);
            }
            let key = key(number * 31 % 10_007);
            let covers = |delete: &&RangeDelete| (delete.from..delete.to).contains(&key);
            let found: Vec<u32> = deletes.around(&key).filter(covers).map(|it| it.number).collect();
            let all: Vec<u32> = deletes.iter().filter(covers).map(|it| it.number).collect();
            assert_eq!(found, all, "after {number}");
            assert!(deletes.runs.len() <= deletes.len().ilog2() as usize, "after {number}");
        }
    }
}
