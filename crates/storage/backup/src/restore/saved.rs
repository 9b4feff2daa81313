//! The pages of a plan in format 3: one save of each group, each at a position of its own.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use segstore::saved::SavedPages;
use types::{GroupId, Lsn, PageKey, Span};

use super::Report;
use super::pieces::PIECES_AHEAD;
use super::window::{Parts, Window};
use crate::format::chunk::Extent;
use crate::format::delta::{Action, Entry};
use crate::format::id::Id;
use crate::format::save_table::{SaveRef, Saves};
use crate::layers::objects::Objects;
use crate::layers::pin::Pinned;
use crate::layers::saves::{pages_of, ranges_of};
use crate::source::HOLD_KEYS;

/// Bytes of pages that are built at once.
const PIECE_BYTES: u64 = 4 << 20;
/// A lazy restore looks for the objects of so many groups before it succeeds.
const CHECKED_GROUPS_MAX: usize = 16;

/// Each group's save, and key ranges that split it into pieces.
pub(super) type SavedRanges = BTreeMap<GroupId, (Id, Vec<Range<PageKey>>)>;

/// See the module's description.
#[derive(Debug)]
pub(super) struct SavedGroups(BTreeMap<u32, SaveRef>);

impl SavedGroups {
    /// Those of a volume with so many groups.
    pub fn new(Saves { mut groups }: Saves, count: u32) -> SavedGroups {
        groups.retain(|group, _| *group < count);
        SavedGroups(groups)
    }

    pub fn of(&self, group: GroupId) -> Option<&SaveRef> {
        self.0.get(&group.0)
    }

    /// Bytes of their files before compression, and as stored.
    pub fn bytes(&self) -> (u64, u64) {
        let sum = |of: fn(&SaveRef) -> u64| self.0.values().map(of).fold(0, u64::saturating_add);
        (sum(|save| save.bytes), sum(|save| save.stored))
    }

    pub fn are_encrypted(&self) -> bool {
        self.0.values().all(|save| save.encrypted)
    }

    pub fn needed(&self) -> Pinned {
        Pinned {
            saves: self.0.values().map(|save| (save.group, save.id)).collect(),
            ..Pinned::default()
        }
    }

    /// Each save as one chunk.
    pub fn extents(&self) -> Vec<Extent> {
        let (from, to) = (PageKey::MIN, PageKey::MAX);
        let extent = |save: &SaveRef| Extent {
            group: GroupId(save.group),
            from,
            to,
            read_point: save.flushed,
        };
        self.0.values().map(extent).collect()
    }

    /// Fails if an object of the first groups is missing.
    pub fn check_present(&self, objects: Objects<'_>) -> anyhow::Result<()> {
        let check = |listed| objects.check_save(listed);
        objects.each(self.0.values().take(CHECKED_GROUPS_MAX).collect(), check).map(drop)
    }

    pub fn ranges(&self, objects: Objects<'_>) -> anyhow::Result<SavedRanges> {
        let mut all = BTreeMap::new();
        self.visit(objects, |listed, _, ranges| {
            all.insert(GroupId(listed.group), (listed.id, ranges));
            Ok(())
        })?;
        Ok(all)
    }

    /// Opens one save after the other.
    fn visit(
        &self,
        objects: Objects<'_>,
        mut work: impl FnMut(&SaveRef, &SavedPages, Vec<Range<PageKey>>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.0.values().try_for_each(|listed| {
            let save = objects.listed_save(listed)?;
            objects.with_pages(&save, |pages| work(listed, pages, ranges_of(pages, PIECE_BYTES)?))
        })
    }

    /// Hands `take` the pages of each piece, in order. Without redo, [`SavedGroups::unapplied`] has the rest.
    pub fn pages(
        &self,
        (objects, redo): (Objects<'_>, Option<&dyn types::Engine>),
        report: Report<'_>,
        mut take: impl FnMut(GroupId, Vec<(PageKey, Bytes)>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let pieces = |bytes: u64| bytes.div_ceil(PIECE_BYTES);
        let total: u64 = self.0.values().map(|save| pieces(save.bytes)).sum();
        let mut before = 0;
        self.visit(objects, |listed, save, ranges| {
            for (done, batch) in (0..).step_by(PIECES_AHEAD).zip(ranges.chunks(PIECES_AHEAD)) {
                report("restoring pages", before + pieces(listed.bytes).min(done), total)?;
                for pages in objects.each(batch.to_vec(), |keys| pages_of(save, keys, redo))? {
                    take(GroupId(listed.group), pages)?;
                }
            }
            before += pieces(listed.bytes);
            Ok(())
        })
    }

    /// The changes that the saves have not applied to their pages, for a caller without redo (rule B26).
    pub fn unapplied<'a>(&'a self, objects: Objects<'a>, memory_bytes: u64) -> Unapplied<'a> {
        Unapplied { saves: self, objects, memory_bytes, window: Window::new(Lsn::ZERO, Lsn::ZERO) }
    }
}

/// Those changes as records, in the log's order. The saves are read once for each window that fits into memory.
pub(super) struct Unapplied<'a> {
    saves: &'a SavedGroups,
    objects: Objects<'a>,
    memory_bytes: u64,
    window: Window,
}

impl Unapplied<'_> {
    /// The next record, if it ends at or below `end`.
    pub fn next(&mut self, end: Lsn) -> anyhow::Result<Option<(Span, Parts)>> {
        loop {
            let record = self.window.pop(end);
            if record.is_some() || end <= self.window.upto {
                return Ok(record);
            }
            self.window = self.read_window(self.window.upto)?;
        }
    }

    fn read_window(&self, after: Lsn) -> anyhow::Result<Window> {
        let mut window = Window::new(after, Lsn::MAX);
        self.saves.visit(self.objects, |listed, save, ranges| {
            for keys in ranges.into_iter().filter(|_| listed.flushed > after) {
                let mut pages = save.histories(keys.clone())?;
                pages.retain(|page| !HOLD_KEYS.contains(&page.key));
                for page in pages {
                    for (span, order, body) in page.parts {
                        let entry =
                            Entry { key: page.key, span, order, action: Action::Apply(body) };
                        if window.overlaps(&entry.bounds()) {
                            window.add(GroupId(listed.group), &entry, &keys);
                            window.shrink_to(self.memory_bytes);
                        }
                    }
                }
            }
            Ok(())
        })?;
        Ok(window)
    }
}
