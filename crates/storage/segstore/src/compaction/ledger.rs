//! The sizes of all segments, summed and ranked, and which of them background work has to look at. Pure: a row is
//! replaced when its segment has changed, and no question walks the others (S38).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use types::{Lsn, SegmentId};

use super::policy::Unflushed;
use super::pressure::Pressure;
use crate::options::Options;

/// Segments that are offered for one reason at most: other threads may be working on the first ones.
const CANDIDATES_MAX: usize = 8;

/// One segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Row {
    pub(crate) unflushed: Unflushed,
    /// Memory that it takes, that a flush would free, and that waits for peers or a clone.
    pub(crate) memory: u64,
    pub(crate) freeable: u64,
    pub(crate) waiting: u64,
    pub(crate) has_stub: bool,
    pub(crate) is_downloading: bool,
    pub(crate) has_deletes: bool,
    /// All that the choice of a merge depends on: a count of changes to its files, and how much of them is settled.
    pub(crate) files_state: (u64, Lsn),
}

/// Segments by a size; those where it is zero are left out.
#[derive(Default)]
pub(crate) struct Ranking {
    sizes: BTreeSet<(u64, SegmentId)>,
    pub(crate) sum: u64,
}

impl Ranking {
    fn change(&mut self, id: SegmentId, old: u64, new: u64) {
        if old != new {
            self.sizes.remove(&(old, id));
            self.sizes.extend((new > 0).then_some((new, id)));
            self.sum = self.sum - old + new;
        }
    }

    fn descending(&self) -> impl Iterator<Item = &(u64, SegmentId)> {
        self.sizes.iter().rev().take(CANDIDATES_MAX)
    }

    /// The largest, and those of at least half its size.
    fn largest(&self) -> impl Iterator<Item = SegmentId> {
        let least = self.sizes.last().map_or(0, |(size, _)| size / 2);
        self.descending().take_while(move |(size, _)| *size >= least).map(|(_, id)| *id)
    }
}

/// Segments that take turns.
#[derive(Default)]
pub(crate) struct Queue {
    ids: BTreeSet<SegmentId>,
    last: SegmentId,
}

impl Queue {
    pub(crate) fn push(&mut self, id: SegmentId) {
        self.ids.insert(id);
    }

    pub(crate) fn pop(&mut self) -> Option<SegmentId> {
        self.last =
            *self.ids.range((Excluded(self.last), Unbounded)).next().or(self.ids.first())?;
        self.ids.take(&self.last)
    }

    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct Ledger {
    rows: BTreeMap<SegmentId, Row>,
    /// Bytes of unflushed parts.
    pub(crate) unflushed: u64,
    memory: u64,
    waiting: u64,
    stubs: u64,
    freeable: Ranking,
    /// What is due for reasons of its own.
    due: Ranking,
    /// What flushes would free without going beyond the low-water mark more than they must.
    pub(crate) backlog: Ranking,
    /// What waits for that mark.
    unsettled: Ranking,
    pub(crate) downloading: BTreeSet<SegmentId>,
    /// Segments whose deletions may be worth a flush.
    pub(crate) deleting: Queue,
    /// Segments that may have files to merge.
    pub(crate) merging: Queue,
}

impl Ledger {
    pub(crate) fn get(&self, id: SegmentId) -> Option<&Row> {
        self.rows.get(&id)
    }

    /// Replaces a segment's row; `None` for one that is dropped.
    pub(crate) fn set(&mut self, id: SegmentId, row: Option<Row>, options: &Options) {
        let before = match row {
            Some(row) => self.rows.insert(id, row),
            None => self.rows.remove(&id),
        };
        let (old, new) = (before.unwrap_or_default(), row.unwrap_or_default());
        let sum = |sum: &mut u64, size: fn(&Row) -> u64| *sum = *sum - size(&old) + size(&new);
        sum(&mut self.unflushed, |row| row.unflushed.bytes);
        sum(&mut self.memory, |row| row.memory);
        sum(&mut self.waiting, |row| row.waiting);
        sum(&mut self.stubs, |row| u64::from(row.has_stub));
        let rank = |ranking: &mut Ranking, size: &dyn Fn(&Row) -> u64| {
            ranking.change(id, size(&old), size(&new))
        };
        let bytes_if = |row: &Row, counts: bool| if counts { row.unflushed.bytes } else { 0 };
        rank(&mut self.freeable, &|row| row.freeable);
        rank(&mut self.due, &|row| bytes_if(row, row.unflushed.is_due(options)));
        rank(&mut self.backlog, &|row| row.unflushed.backlog());
        rank(&mut self.unsettled, &|row| bytes_if(row, row.unflushed.is_waiting()));
        if old.is_downloading != new.is_downloading && !self.downloading.remove(&id) {
            self.downloading.insert(id);
        }
        if new.has_deletes {
            self.deleting.push(id);
        }
        if new.files_state != old.files_state {
            self.merging.push(id);
        }
    }

    /// How full the share of unflushed log is, when cached backup objects take so many bytes of it.
    pub(crate) fn pressure(&self, cached: u64, options: &Options) -> Pressure {
        let downloads = if self.stubs > 0 { options.download_bytes() } else { 0 };
        let bytes = self.memory + cached + downloads;
        Pressure {
            bytes,
            limit: options.backlog_bytes_max(),
            freeable: self.freeable.sum,
            waiting: self.waiting,
        }
    }

    /// The segments to flush, the most urgent first.
    pub(crate) fn to_flush(&self, pressure: &Pressure, options: &Options) -> Vec<SegmentId> {
        let pressed = self.freeable.largest().filter(|_| pressure.forces_flush());
        let unsettled = self.unsettled.largest().filter(|_| pressure.is_short());
        let late = self.backlog.largest().filter(|_| self.backlog.sum >= options.flush_total_bytes);
        pressed
            .chain(unsettled)
            .chain(self.due.descending().map(|(_, id)| *id))
            .chain(late)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use types::GroupId;

    use super::*;
    use crate::compaction::policy::Frozen;

    fn id(group: usize) -> SegmentId {
        SegmentId { group: GroupId(group as u32), ..SegmentId::default() }
    }

    #[test]
    fn the_largest_that_is_due_goes_first_and_waiting_ends_when_memory_is_short() {
        let options = Options { flush_bytes: 100, flush_total_bytes: 300, ..Options::default() };
        let one = |bytes, flushable| Unflushed { bytes, flushable, ..Unflushed::default() };
        let waiting = |bytes| Unflushed { frozen: Frozen::Unsettled, ..one(bytes, bytes) };
        let mut ledger = Ledger::default();
        for (segments, chosen) in [
            (&[][..], None),
            (&[one(0, 0), one(99, 99)], None),
            (&[one(100, 50), one(120, 120)], Some(1)),
            (&[one(100, 49)], None),
            // Together they are too much.
            (&[one(90, 90), one(95, 95), one(99, 96), one(25, 25)], Some(2)),
            // What cannot be flushed, or waits for the low-water mark, makes nothing else due.
            (&[one(90, 90), one(95, 95), one(999, 10), one(20, 20)], None),
            (&[one(90, 90), waiting(500)], None),
            (&[one(90, 90), waiting(700)], Some(1)),
            (&[Unflushed { is_stuck: true, ..waiting(9) }], Some(0)),
            (&[Unflushed { frozen: Frozen::Settled, ..one(9, 9) }], Some(0)),
        ] {
            for at in 0..4 {
                let row = |unflushed: &Unflushed| {
                    let memory = unflushed.flushable;
                    Row { unflushed: *unflushed, memory, freeable: memory, ..Row::default() }
                };
                ledger.set(id(at), segments.get(at).map(row), &options);
            }
            let first = ledger.to_flush(&ledger.pressure(0, &options), &options).first().copied();
            assert_eq!(first, chosen.map(id), "{segments:?}");
        }
    }

    #[test]
    fn only_segments_whose_files_have_changed_are_looked_at_for_merges_in_turn() {
        let (mut ledger, options) = (Ledger::default(), Options::default());
        let row = |changes, memory| {
            Some(Row { files_state: (changes, Lsn(9)), memory, ..Row::default() })
        };
        (1..4).for_each(|at| ledger.set(id(at), row(1, 0), &options));
        assert_eq!(ledger.merging.pop(), Some(id(1)));
        ledger.set(id(1), row(2, 0), &options);
        assert!(std::iter::from_fn(|| ledger.merging.pop()).eq([2, 3, 1].map(id)));
        ledger.set(id(2), row(1, 77), &options);
        assert_eq!(ledger.merging.pop(), None);
    }
}
