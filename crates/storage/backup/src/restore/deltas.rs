//! Turns the changes above a plan's chunks back into records, for a caller that has no redo: the nodes then apply them
//! (rule B26). Delta files are sorted by key, so they are read once for each window of positions that fits into memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{GroupId, Lsn, Span};
use wire::Change;

use super::Report;
use crate::format::delta::{Action, Bounds, Entry};
use crate::format::manifest::FileRef;
use crate::layers::objects::Objects;
use crate::layers::piece::Piece;

/// Files that are read at once.
const FILES_AHEAD: usize = 8;

/// A record's parts.
pub(super) type Parts = Vec<(GroupId, Vec<Change>, Bytes)>;

/// The changes above the chunks of some pieces.
pub(super) struct Deltas<'a> {
    pub objects: Objects<'a>,
    /// Each group's pieces, in key order.
    pub groups: &'a [Vec<Piece>],
    /// Their files, by lowest position.
    pub files: &'a [(GroupId, FileRef)],
    /// Where they end.
    pub upto: Lsn,
}

/// What has been found of one record: each group's changes with their order, and its body.
#[derive(Default)]
struct Found {
    start: Lsn,
    parts: BTreeMap<GroupId, (Vec<(u32, Change)>, Bytes)>,
    bytes: u64,
}

/// The records that end after `after`, and at or below `upto`. It shrinks from the top when it is full.
struct Window {
    after: Lsn,
    upto: Lsn,
    records: BTreeMap<Lsn, Found>,
    bytes: u64,
}

impl Window {
    fn overlaps(&self, bounds: &Bounds) -> bool {
        bounds.high > self.after && bounds.low <= self.upto
    }

    /// Adds the share of an entry that concerns this piece. It copies, so that the entry's block is freed.
    fn add(&mut self, group: GroupId, entry: &Entry, piece: &Piece) {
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
                Change::Delete { from: entry.key.max(piece.from), to: piece.to.min(*to) }
            }
        };
        if !matches!(change, Change::Delete { from, to } if from >= to) {
            changes.push((entry.order, change));
        }
        found.start = entry.span.start;
        found.bytes += bytes as u64;
        self.bytes += bytes as u64;
    }

    fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max && self.records.len() > 1 {
            self.bytes -= self.records.pop_last().map_or(0, |(_, last)| last.bytes);
            self.upto = self.records.last_key_value().map_or(self.upto, |(end, _)| *end);
        }
    }
}

impl Deltas<'_> {
    /// Hands `take` each record in the log's order, without the changes that a chunk contains.
    pub fn records(
        &self,
        memory_bytes: u64,
        report: Report<'_>,
        mut take: impl FnMut(Span, Parts) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut after = Lsn::ZERO;
        while after < self.upto {
            let window = self.window(after, memory_bytes, &mut *report)?;
            after = window.upto;
            for (end, found) in window.records {
                let mut parts = Parts::new();
                for (group, (mut changes, body)) in found.parts {
                    changes.sort_by_key(|(order, _)| *order);
                    let changes = changes.into_iter().map(|(_, change)| change).collect();
                    parts.push((group, changes, body));
                }
                take(Span { start: found.start, end }, parts)?;
            }
        }
        Ok(())
    }

    fn window(&self, after: Lsn, bytes_max: u64, report: Report<'_>) -> anyhow::Result<Window> {
        let mut window = Window { after, upto: self.upto, records: BTreeMap::new(), bytes: 0 };
        let done = self.files.iter().filter(|(_, file)| file.bounds.high <= after).count();
        for batch in self.files.chunks(FILES_AHEAD) {
            let wanted: Vec<_> =
                batch.iter().filter(|(_, file)| window.overlaps(&file.bounds)).collect();
            report("restoring changes", done as u64, self.files.len() as u64)?;
            let slices = self.objects.each(wanted, |(group, file)| {
                let is_wanted = |bounds: &Bounds| {
                    window.overlaps(bounds) && self.lacking(*group, *bounds).next().is_some()
                };
                let table = self.objects.table(file.address)?;
                Ok((*group, self.objects.slice((file.address.0, &table), &is_wanted)?))
            })?;
            for (group, entries) in slices {
                for entry in entries {
                    if window.overlaps(&entry.bounds()) {
                        for piece in self.lacking(group, entry.bounds()) {
                            window.add(group, &entry, piece);
                        }
                        window.shrink_to(bytes_max);
                    }
                }
            }
        }
        Ok(window)
    }

    /// The pieces whose chunks may lack changes within these bounds.
    fn lacking(&self, group: GroupId, bounds: Bounds) -> impl Iterator<Item = &Piece> {
        let pieces = self.groups.get(group.0 as usize).map_or(&[][..], Vec::as_slice);
        let first = pieces.partition_point(|piece| piece.to <= bounds.first);
        pieces[first..]
            .iter()
            .take_while(move |piece| piece.from <= bounds.last)
            .filter(move |piece| bounds.touches(&(piece.from..piece.to), piece.after, piece.upto))
    }
}
