//! The batches of the next log object, which stay as the nodes store them (rule B2).
//!
//! It walks their parts in the volume's order, to see that no record is missing and to find the commits. That allocates
//! nothing for a part, and only the batch at the front of each group is decompressed at a time.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use anyhow::ensure;
use bytes::Bytes;
use types::{GroupId, Lsn, Span};
use wire::{Batch, BatchBuilder, Change, ChangeView, PackedBatch, PartCursor, PartMeta};

use crate::archive::clock::CommitTimes;
use crate::archive::tail::Buffer;
use crate::engine::Engine;
use crate::source::{Cluster, HOLD_KEYS, Reader, Survey};

/// A batch counts as at least one in so many of its decompressed bytes, which bounds what a reader decodes at once.
const EXPANSION_COUNTED: usize = 4;

/// A batch with parts that are released.
struct Entry {
    batch: Bytes,
    group: GroupId,
    /// End of the last of them.
    upto: Lsn,
    has_held_log: bool,
}

/// What is released and not sealed yet.
#[derive(Default)]
struct Released {
    entries: Vec<Entry>,
    bytes: usize,
    committed: Option<CommitTimes>,
}

/// The content of a log object.
pub(super) struct Sealed {
    /// The record before the first.
    pub after: Span,
    pub batches: Vec<(Lsn, Bytes)>,
    /// End of the last part of each group that has one.
    pub groups: BTreeMap<GroupId, Lsn>,
    /// As the records have them.
    pub committed: Option<CommitTimes>,
}

/// One group's next parts, of which there is at least one.
struct Queue {
    batch: PackedBatch,
    cursor: PartCursor,
    /// The batch's place among the released ones.
    entry: Option<usize>,
    later: VecDeque<Bytes>,
    /// Parts that end above this are not final.
    upto: Lsn,
    /// The first part.
    head: PartMeta,
    body: Range<usize>,
    has_held_log: bool,
}

impl Queue {
    /// The final parts that end above `after`; `None` if there are none.
    fn new(batches: Vec<Bytes>, after: Lsn, upto: Lsn) -> anyhow::Result<Option<Queue>> {
        let mut later = VecDeque::from(batches);
        let Some(first) = later.pop_front() else { return Ok(None) };
        let batch = parse(first, after)?;
        let head = PartMeta { span: Span::ZERO, prev: Lsn::ZERO, shared: Default::default() };
        let (cursor, body) = (batch.parts().cursor(), 0..0);
        let mut queue =
            Queue { batch, cursor, entry: None, later, upto, head, body, has_held_log: false };
        Ok(queue.advance(after)?.then_some(queue))
    }

    /// Moves to the first part that ends above `after`. False if there is none that is final.
    fn advance(&mut self, after: Lsn) -> anyhow::Result<bool> {
        loop {
            let Some(part) = self.cursor.next() else {
                let Some(next) = self.later.pop_front() else { return Ok(false) };
                self.batch = parse(next, after)?;
                (self.cursor, self.entry) = (self.batch.parts().cursor(), None);
                continue;
            };
            if part.meta.span.end > after {
                let is_held_log = |change: &ChangeView| matches!(change, ChangeView::Put(key, _) if HOLD_KEYS.contains(key));
                self.has_held_log = part.changes.iter().any(is_held_log);
                self.head.clone_from(&part.meta);
                self.body = part.body.clone();
                return Ok(part.meta.span.end <= self.upto);
            }
        }
    }

    fn release_head(&mut self, released: &mut Released, engine: Engine) {
        let (batch, plain) = (&self.batch, self.batch.parts().bytes());
        let at = *self.entry.get_or_insert_with(|| {
            released.bytes += batch.encoded().len().max(plain.len() / EXPANSION_COUNTED);
            released.entries.push(Entry {
                batch: batch.encoded().clone(),
                group: batch.header().segment.group,
                upto: Lsn::ZERO,
                has_held_log: false,
            });
            released.entries.len() - 1
        });
        let entry = &mut released.entries[at];
        entry.upto = self.head.span.end;
        entry.has_held_log |= self.has_held_log;
        if !self.body.is_empty()
            && let Some(time) = (engine.commit_time)(&plain[self.body.clone()])
        {
            released.committed = Some(CommitTimes::with(released.committed, time));
        }
    }
}

fn parse(encoded: Bytes, after: Lsn) -> anyhow::Result<PackedBatch> {
    let batch = PackedBatch::parse(encoded)?;
    let header = batch.header();
    ensure!(header.base <= after, "the log of segment {} has a gap after {after}", header.segment);
    Ok(batch)
}

/// The batch without its copies of the log for replication slots, which a restore would only delete.
fn without_held_log(encoded: Bytes) -> Bytes {
    let Ok(packed) = PackedBatch::parse(encoded.clone()) else { return encoded };
    let Batch { header, parts } = packed.unpack();
    let mut builder = BatchBuilder::new(header.base);
    for mut part in parts {
        part.changes
            .retain(|change| !matches!(change, Change::Put(key, _) if HOLD_KEYS.contains(key)));
        builder.push(&part);
    }
    builder.finish(&header)
}

/// See the module's description.
pub(super) struct Batches {
    engine: Engine,
    /// The last record released; `None` at first and after a gap. If it starts where it ends, only its end is known.
    pub position: Option<Span>,
    /// Covers every record released.
    pub watermark: u64,
    /// The record before those that are not sealed yet.
    after: Span,
    queues: BTreeMap<GroupId, Queue>,
    /// The group of each queue's first part, by the start of the record before that part.
    heads: BTreeMap<Lsn, GroupId>,
    released: Released,
}

impl Batches {
    /// It follows no log yet.
    pub fn new(engine: Engine) -> Batches {
        let (queues, heads, released) = Default::default();
        Batches { engine, position: None, watermark: 0, after: Span::ZERO, queues, heads, released }
    }

    /// Drops what it has, and follows the log after this record.
    pub fn begin(&mut self, after: Span, watermark: u64) {
        *self = Batches { position: Some(after), watermark, after, ..Batches::new(self.engine) };
    }

    /// Drops what it has, and stops following the log.
    pub fn end(&mut self) {
        *self = Batches::new(self.engine);
    }

    /// About the memory that the released batches take; zero if there are none.
    pub fn bytes(&self) -> usize {
        self.released.bytes
    }

    /// Takes what is released. A batch that has further parts will be in the next object too.
    pub fn seal(&mut self) -> Option<Sealed> {
        let position = self.position.filter(|_| self.bytes() > 0)?;
        let Released { entries, committed, .. } = std::mem::take(&mut self.released);
        self.queues.values_mut().for_each(|queue| queue.entry = None);
        let groups = entries.iter().map(|entry| (entry.group, entry.upto)).collect();
        let stored = |Entry { batch, upto, has_held_log, .. }| {
            (upto, if has_held_log { without_held_log(batch) } else { batch })
        };
        let after = std::mem::replace(&mut self.after, position);
        Some(Sealed {
            after,
            batches: entries.into_iter().map(stored).collect(),
            groups,
            committed,
        })
    }

    /// A group that has a part of the next record, if all its parts are here.
    fn next_group(&mut self) -> Option<GroupId> {
        let position = self.position.as_mut()?;
        if position.start == position.end {
            // Only the next record links to one that starts before the position.
            position.start = *self.heads.range(..position.end).next()?.0;
            self.after = *position;
        }
        let group = *self.heads.get(&position.start)?;
        let head = &self.queues.get(&group)?.head;
        let has_it = |other| self.queues.get(other).is_some_and(|of| of.head.span == head.span);
        (head.span.start >= position.end && head.shared.iter().all(has_it)).then_some(group)
    }

    /// Releases a group's first part. With `bytes_max`, it goes on with the records that only this group has.
    fn release_from(&mut self, group: GroupId, bytes_max: Option<usize>) -> anyhow::Result<()> {
        let Some(queue) = self.queues.get_mut(&group) else { return Ok(()) };
        self.heads.remove(&queue.head.prev);
        let has_more = loop {
            let span = queue.head.span;
            queue.release_head(&mut self.released, self.engine);
            self.watermark = self.watermark.max(queue.batch.header().watermark);
            self.position = Some(span);
            match queue.advance(span.end) {
                Ok(true) => {}
                ended => break ended,
            }
            let has_room = |max| queue.entry.is_some() || self.released.bytes < max;
            let is_next = queue.head.prev == span.start && queue.head.shared.is_empty();
            if !is_next || !bytes_max.is_some_and(has_room) {
                break Ok(true);
            }
        };
        match has_more {
            Ok(true) => drop(self.heads.insert(queue.head.prev, group)),
            _ => drop(self.queues.remove(&group)),
        }
        has_more.map(drop)
    }
}

impl Buffer for Batches {
    fn position(&self) -> Option<Lsn> {
        self.position.map(|position| position.end)
    }

    /// It stops only before a batch, so that few are stored twice.
    fn release(&mut self, bytes_max: usize) -> anyhow::Result<bool> {
        while let Some(group) = self.next_group() {
            let queue = &self.queues[&group];
            if queue.entry.is_none() && self.bytes() >= bytes_max {
                break;
            }
            // A failure concerns only a group's next batch, so the record is released whole all the same.
            let mut outcome = Ok(());
            for sharer in queue.head.shared.clone() {
                outcome = self.release_from(sharer, None).and(outcome);
            }
            self.release_from(group, Some(bytes_max)).and(outcome)?;
        }
        Ok(self.bytes() >= bytes_max)
    }

    fn wants(&self, group: GroupId) -> bool {
        !self.queues.contains_key(&group)
    }

    fn pull(
        &mut self,
        reader: &mut Reader<impl Cluster>,
        survey: &Survey,
        bytes_max: u32,
    ) -> anyhow::Result<Option<bool>> {
        let Some(after) = self.position() else { return Ok(Some(false)) };
        let Some((batches, upto)) = reader.pull_packed(survey, after, bytes_max)? else {
            return Ok(None);
        };
        let Some(queue) = Queue::new(batches, after, upto)? else { return Ok(Some(false)) };
        self.heads.insert(queue.head.prev, survey.group);
        self.queues.insert(survey.group, queue);
        Ok(Some(true))
    }
}
