//! Joins the groups' parts into the volume's records, in order (rule D51). Pure.
//!
//! It takes only parts that are final, so nothing that it holds is ever discarded.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use protocol::Record;
use types::{GroupId, Lsn, PageKey, Span};
use wire::{Batch, Change, Part};

const fn key(first: u8) -> PageKey {
    let mut key = PageKey::MIN;
    key.0[0] = first;
    key
}

/// The pages in which a volume keeps log for its consumers, such as replication slots. A tailer leaves out what is
/// put there: a backup or a copy of the volume has no consumers.
pub const HOLD_KEYS: Range<PageKey> = key(0xf0)..key(0xf4);

/// See the module's description.
#[derive(Debug)]
pub struct Tailer {
    /// The last record released. Before the first release of [`Tailer::after`], only its end is known.
    pub position: Span,
    /// Covers every part taken.
    pub watermark: u64,
    /// Each group's next parts; no queue is empty.
    queues: BTreeMap<GroupId, VecDeque<Part>>,
    /// The group of each queue's first part, by the start of the record before that part.
    heads: BTreeMap<Lsn, GroupId>,
    knows_start: bool,
    /// Whether the records keep what they put under [`HOLD_KEYS`]. By default they do not.
    pub keeps_holds: bool,
}

impl Tailer {
    /// A tailer of the records after `position`.
    pub fn new(position: Span, watermark: u64) -> Tailer {
        Tailer {
            position,
            watermark,
            queues: BTreeMap::new(),
            heads: BTreeMap::new(),
            knows_start: true,
            keeps_holds: false,
        }
    }

    /// A tailer of the records after the one that ends at `end`.
    pub fn after(end: Lsn) -> Tailer {
        Tailer { knows_start: false, ..Tailer::new(Span { start: end, end }, 0) }
    }

    /// Whether all of a group's parts so far were released. Only then does it take more, which bounds memory.
    pub fn wants(&self, group: GroupId) -> bool {
        !self.queues.contains_key(&group)
    }

    /// Takes the parts after the position that end at or below `upto`. Batches may overlap. Returns whether there
    /// were any.
    pub fn take(&mut self, group: GroupId, batches: Vec<Batch>, upto: Lsn) -> bool {
        assert!(self.wants(group), "group {group} has parts waiting");
        let (mut at, mut queue) = (self.position.end, VecDeque::new());
        for batch in batches {
            if batch.header.base > at {
                break;
            }
            for part in batch.parts {
                if at < part.meta.span.end && part.meta.span.end <= upto {
                    self.watermark = self.watermark.max(batch.header.watermark);
                    at = part.meta.span.end;
                    queue.push_back(part);
                }
            }
        }
        self.enqueue(group, queue)
    }

    fn enqueue(&mut self, group: GroupId, queue: VecDeque<Part>) -> bool {
        let Some(first) = queue.front() else { return false };
        self.heads.insert(first.meta.prev, group);
        self.queues.insert(group, queue);
        true
    }

    /// The next record, if all its parts are here.
    pub fn release(&mut self) -> Option<Record> {
        let group = if self.knows_start {
            *self.heads.get(&self.position.start)?
        } else {
            // Only the next record links to one that starts before the position.
            *self.heads.range(..self.position.end).next()?.1
        };
        let first = |group: &GroupId| self.queues.get(group)?.front().map(|part| &part.meta);
        let meta = first(&group)?.clone();
        let has_it = |group| first(group).is_some_and(|other| other.span == meta.span);
        if meta.span.start < self.position.end || !meta.shared.iter().all(has_it) {
            return None;
        }
        self.heads.remove(&meta.prev);
        let mut groups: Vec<GroupId> = meta.shared.iter().copied().chain([group]).collect();
        groups.sort_unstable();
        let mut parts = Vec::with_capacity(groups.len());
        for group in groups {
            let mut queue = self.queues.remove(&group)?;
            let Part { mut changes, body, .. } = queue.pop_front()?;
            changes.retain(|change| self.keeps_holds || !is_hold(change));
            parts.push((group, changes, body));
            self.enqueue(group, queue);
        }
        (self.position, self.knows_start) = (meta.span, true);
        Some(Record { span: meta.span, prev: meta.prev, parts })
    }
}

fn is_hold(change: &Change) -> bool {
    matches!(change, Change::Put(key, _) if HOLD_KEYS.contains(key))
}

/// About the memory that a record takes.
pub fn weight(record: &Record) -> usize {
    let change = |change: &Change| match change {
        Change::Put(_, content) => size_of::<Change>() + content.len(),
        _ => size_of::<Change>(),
    };
    let parts = record.parts.iter();
    parts
        .map(|(_, changes, body)| 64 + body.len() + changes.iter().map(change).sum::<usize>())
        .sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::read::fixtures::{batch, part};
    use crate::read::log::LogRecord;

    /// Both kinds of tailer, after the record from 10 to 20.
    fn tailers() -> [Tailer; 2] {
        [Tailer::new(part(10, &[]).meta.span, 0), Tailer::after(Lsn(20))]
    }

    fn released(tailer: &mut Tailer) -> Vec<u64> {
        std::iter::from_fn(|| tailer.release()).map(|record| record.span.start.0).collect()
    }

    #[test]
    fn no_record_is_released_before_the_one_that_it_links_to() {
        for mut tailer in tailers() {
            let later = batch(20, vec![part(30, &[]), part(50, &[])]);
            assert!(tailer.take(GroupId(0), vec![later], Lsn::MAX));
            assert_eq!(released(&mut tailer), [0; 0]);
            assert!(!tailer.wants(GroupId(0)), "a group with parts waiting is not read on");
            tailer.take(GroupId(1), vec![batch(0, vec![part(20, &[])])], Lsn::MAX);
            assert_eq!(released(&mut tailer), [20, 30]);
            tailer.take(GroupId(1), vec![batch(30, vec![part(40, &[])])], Lsn::MAX);
            assert_eq!(released(&mut tailer), [40, 50]);
        }
    }

    #[test]
    fn a_shared_record_waits_for_every_part_and_has_the_bytes_of_any() {
        for mut tailer in tailers() {
            let bodiless = Part { body: Bytes::new(), ..part(20, &[1]) };
            tailer.take(GroupId(0), vec![batch(20, vec![bodiless])], Lsn::MAX);
            assert!(tailer.release().is_none());
            tailer.take(GroupId(1), vec![batch(0, vec![part(20, &[0])])], Lsn::MAX);
            let record = tailer.release().expect("both parts are here");
            assert_eq!(record.parts.len(), 2);
            assert_eq!(LogRecord::from(record).bytes, Bytes::from_static(b"body"));
        }
    }

    #[test]
    fn parts_that_are_repeated_or_not_yet_durable_are_left_out() {
        for mut tailer in tailers() {
            let run = |base, starts: [u64; 3]| batch(base, starts.map(|at| part(at, &[])).into());
            tailer.take(GroupId(0), vec![run(0, [10, 20, 30]), run(30, [30, 40, 50])], Lsn(50));
            assert_eq!(released(&mut tailer), [20, 30, 40]);
            assert_eq!(tailer.watermark, 60);
            assert!(!tailer.take(GroupId(0), vec![run(30, [30, 40, 50])], Lsn(50)));
        }
    }

    #[test]
    fn held_log_is_left_out() {
        let [mut tailer, _] = tailers();
        let put = |key| Change::Put(key, Bytes::new());
        let changes = vec![put(PageKey::MIN), put(HOLD_KEYS.start)];
        tailer.take(GroupId(0), vec![batch(20, vec![Part { changes, ..part(20, &[]) }])], Lsn::MAX);
        assert_eq!(tailer.release().expect("a record").parts[0].1, [put(PageKey::MIN)]);
    }
}
