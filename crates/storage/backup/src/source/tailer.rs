//! Joins the groups' parts into the volume's records, in order (rule B2). Pure.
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

/// The pages in which a volume keeps log for its consumers, such as replication slots. They are not backed up: a
/// restored volume has no consumers.
pub const HOLD_KEYS: Range<PageKey> = key(0xf0)..key(0xf4);

/// See the module's description.
#[derive(Debug)]
pub struct Tailer {
    /// The last record released.
    pub position: Span,
    /// Covers every part taken.
    pub watermark: u64,
    /// Each group's next parts; no queue is empty.
    queues: BTreeMap<GroupId, VecDeque<Part>>,
    /// The group of each queue's first part, by the start of the record before that part.
    heads: BTreeMap<Lsn, GroupId>,
}

impl Tailer {
    /// A tailer of the records after `position`.
    pub fn new(position: Span, watermark: u64) -> Tailer {
        Tailer { position, watermark, queues: BTreeMap::new(), heads: BTreeMap::new() }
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
        let group = *self.heads.get(&self.position.start)?;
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
            changes.retain(|change| !is_hold(change));
            parts.push((group, changes, body));
            self.enqueue(group, queue);
        }
        self.position = meta.span;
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
