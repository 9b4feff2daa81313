//! Puts changes that were read by key back into the log's order, as many at a time as fit into memory (rule B26).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

use crate::format::delta::{Action, Bounds, Entry};

/// A record's parts.
pub(super) type Parts = Vec<(GroupId, Vec<Change>, Bytes)>;

/// What has been found of one record: each group's changes with their order, and its body.
#[derive(Default)]
struct Found {
    start: Lsn,
    parts: BTreeMap<GroupId, (Vec<(u32, Change)>, Bytes)>,
    bytes: u64,
}

/// The records that end after `after`, and at or below `upto`. It shrinks from the top when it is full.
pub(super) struct Window {
    after: Lsn,
    pub upto: Lsn,
    records: BTreeMap<Lsn, Found>,
    bytes: u64,
}

impl Window {
    pub fn new(after: Lsn, upto: Lsn) -> Window {
        Window { after, upto, records: BTreeMap::new(), bytes: 0 }
    }

    pub fn overlaps(&self, bounds: &Bounds) -> bool {
        bounds.high > self.after && bounds.low <= self.upto
    }

    /// Adds the share of an entry that concerns these keys. It copies, so that the entry's block is freed.
    pub fn add(&mut self, group: GroupId, entry: &Entry, keys: &Range<PageKey>) {
        let found = self.records.entry(entry.span.end).or_default();
        let (changes, body) = found.parts.entry(group).or_default();
        let mut bytes = size_of::<Found>() + size_of::<Change>();
        let change = match &entry.action {
            Action::Apply(own) => {
                if body.is_empty() {
                    *body = Bytes::copy_from_slice(own);
                    bytes += own.len();
                }
                Change::Apply(entry.key)
            }
            Action::Put(content) => {
                bytes += content.len();
                Change::Put(entry.key, Bytes::copy_from_slice(content))
            }
            Action::Delete(to) => {
                Change::Delete { from: entry.key.max(keys.start), to: keys.end.min(*to) }
            }
        };
        if !matches!(change, Change::Delete { from, to } if from >= to) {
            changes.push((entry.order, change));
        }
        found.start = entry.span.start;
        found.bytes += bytes as u64;
        self.bytes += bytes as u64;
    }

    pub fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max && self.records.len() > 1 {
            self.bytes -= self.records.pop_last().map_or(0, |(_, last)| last.bytes);
            self.upto = self.records.last_key_value().map_or(self.upto, |(end, _)| *end);
        }
    }

    /// Takes the first record, if it ends at or below `end`.
    pub fn pop(&mut self, end: Lsn) -> Option<(Span, Parts)> {
        let (end, found) = self.records.first_entry().filter(|of| *of.key() <= end)?.remove_entry();
        let mut parts = Parts::new();
        for (group, (mut changes, body)) in found.parts {
            changes.sort_by_key(|(order, _)| *order);
            parts.push((group, changes.into_iter().map(|(_, change)| change).collect(), body));
        }
        Some((Span { start: found.start, end }, parts))
    }
}
