//! Changes in memory, by page: what the log holds and page files do not hold yet.
//!
//! The table keeps each batch's bytes as they came and adds one slot per change: one hash lookup and a
//! push. Nothing is sorted until a flush needs an order. A page's slots are chained from the newest to
//! the oldest, an image after the change that it includes; a late part goes to its place in the chain.
//! Nothing is removed: a table is filtered into a new one, or dropped whole after a flush.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use types::{Epoch, Lsn, PageKey, Span};
use wire::ChangeView;

use super::chunked::Chunked;
use crate::pages::version::{Version, What};

/// End of a chain.
const NONE: u32 = u32::MAX;
/// Memory that a change takes besides its bytes.
pub(crate) const SLOT_BYTES: u64 = size_of::<Slot>() as u64;
/// Memory that a page takes in the hash map and in the list, both about two thirds full.
const PAGE_BYTES: usize = (size_of::<(PageKey, u32)>() + size_of::<Page>()) * 3 / 2;
/// Memory that a source takes in the list and with the allocator, about.
const SOURCE_BYTES: usize = 2 * size_of::<Source>() + 192;
/// Bytes that a version takes in a page file besides its own, about.
const ENTRY_BYTES: u32 = 10;

/// A buffer that slots point into: a batch's parts, or an image.
struct Source {
    bytes: Bytes,
    epoch: Epoch,
    /// Its slots stand together, from this one to the next source's first.
    first_slot: u32,
    /// None of its slots ends above this.
    last: Lsn,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Apply = 0,
    Put = 1,
    Image = 2,
}

/// One change of one page.
#[derive(Clone, Copy)]
struct Slot {
    span: Span,
    page: u32,
    /// The next older slot of the page.
    older: u32,
    source: u32,
    /// Where the body or content is in the source.
    offset: u32,
    length: u32,
    /// The change's number within its part, and its kind in the lowest two bits.
    tag: u32,
}

impl Slot {
    fn new(span: Span, number: u32, kind: Kind, bytes: &Range<usize>) -> Slot {
        let (offset, length) = (index(bytes.start), index(bytes.len()));
        let tag = number << 2 | kind as u32;
        Slot { span, page: NONE, older: NONE, source: NONE, offset, length, tag }
    }

    fn kind(&self) -> Kind {
        match self.tag & 3 {
            0 => Kind::Apply,
            1 => Kind::Put,
            _ => Kind::Image,
        }
    }

    fn order(&self) -> (Lsn, u32, bool) {
        (self.span.end, self.tag >> 2, self.kind() == Kind::Image)
    }
}

struct Page {
    key: PageKey,
    newest: u32,
    /// The slot before which the last late change was put. The next one goes there as well when a gap
    /// is filled from its beginning, and a hot page's chain is long.
    late: u32,
}

/// Some versions of a page, in bytes of a page file.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) versions: u32,
    pub(crate) bytes: u32,
    pub(crate) largest: u32,
}

/// Changes by page.
#[derive(Default)]
pub(crate) struct Table {
    numbers: FxHashMap<PageKey, u32>,
    pages: Vec<Page>,
    slots: Chunked<Slot>,
    sources: Vec<Source>,
    image_bytes: u64,
    /// No version ends above this.
    last: Lsn,
}

fn index(len: usize) -> u32 {
    let len = u32::try_from(len).ok().filter(|len| *len < NONE);
    len.expect("a table is flushed long before it holds 2^32 changes, and a batch is shorter")
}

impl Table {
    /// The ranges of the parts inserted from now on refer to these bytes.
    pub(crate) fn begin(&mut self, epoch: Epoch, bytes: Bytes) {
        let first_slot = index(self.slots.len());
        self.sources.push(Source { bytes, epoch, first_slot, last: Lsn::ZERO });
    }

    /// Memory that it takes besides its parts and their slots.
    pub(crate) fn extra_bytes(&self) -> u64 {
        (self.pages.len() * PAGE_BYTES + self.sources.len() * SOURCE_BYTES) as u64
            + self.image_bytes
    }

    /// Takes what one part does to pages; range deletions are not for here.
    #[inline]
    pub(crate) fn insert(&mut self, span: Span, changes: &[ChangeView], body: &Range<usize>) {
        let newest = span.end > self.last;
        for (number, change) in (0..).zip(changes) {
            let (key, kind, bytes) = match change {
                ChangeView::Apply(key) => (key, Kind::Apply, body),
                ChangeView::Put(key, content) => (key, Kind::Put, content),
                ChangeView::Delete { .. } => continue,
            };
            let slot = self.place(key, Slot::new(span, number, kind, bytes));
            if newest { self.push(slot) } else { self.chain(slot) }
        }
    }

    /// Takes an image that includes everything up to this version.
    pub(crate) fn insert_image(&mut self, key: PageKey, after: &Version, bytes: Bytes) {
        let slot = Slot::new(after.span, after.number, Kind::Image, &(0..bytes.len()));
        self.image_bytes += bytes.len() as u64;
        self.begin(after.epoch, bytes);
        let slot = self.place(&key, slot);
        self.chain(slot);
    }

    /// Gives a slot its page and the newest source.
    #[inline(always)] // Returning a slot through memory costs more than making it.
    fn place(&mut self, key: &PageKey, slot: Slot) -> Slot {
        let page = self.numbers.get(key).copied().unwrap_or_else(|| self.add_page(key));
        let source = self.sources.last_mut().expect("`begin` comes first");
        source.last = source.last.max(slot.span.end);
        self.last = self.last.max(slot.span.end);
        Slot { page, source: index(self.sources.len() - 1), ..slot }
    }

    #[cold]
    fn add_page(&mut self, key: &PageKey) -> u32 {
        let page = index(self.pages.len());
        self.pages.push(Page { key: *key, newest: NONE, late: NONE });
        self.numbers.insert(*key, page);
        page
    }

    /// Puts a slot before all others of its page.
    #[inline]
    fn push(&mut self, slot: Slot) {
        let newest = &mut self.pages[slot.page as usize].newest;
        let older = std::mem::replace(newest, index(self.slots.len()));
        self.slots.push(Slot { older, ..slot });
    }

    /// Puts a slot in its place; one that is there already changes nothing.
    fn chain(&mut self, slot: Slot) {
        let (order, page) = (slot.order(), &self.pages[slot.page as usize]);
        let (mut newer, mut next) = match self.slots.get(page.late as usize) {
            Some(late) if late.order() > order => (Some(page.late), late.older),
            _ => (None, page.newest),
        };
        while let Some(there) = self.slots.get(next as usize) {
            match there.order().cmp(&order) {
                Ordering::Less => break,
                Ordering::Equal => return,
                Ordering::Greater => newer = Some(std::mem::replace(&mut next, there.older)),
            }
        }
        let Some(newer) = newer else { return self.push(slot) };
        self.pages[slot.page as usize].late = newer;
        self.slots[newer as usize].older = index(self.slots.len());
        self.slots.push(Slot { older: next, ..slot });
    }

    #[inline]
    fn version(&self, slot: &Slot) -> Version {
        let (source, offset) = (&self.sources[slot.source as usize], slot.offset as usize);
        let bytes = source.bytes.slice(offset..offset + slot.length as usize);
        let what = match slot.kind() {
            Kind::Apply => What::Apply(bytes),
            Kind::Put => What::Put(bytes),
            Kind::Image => What::Image(bytes),
        };
        Version { span: slot.span, number: slot.tag >> 2, epoch: source.epoch, what }
    }

    /// Versions of a page with ends in `(after, upto]`, newest first.
    pub(crate) fn newest_first(
        &self,
        key: &PageKey,
        after: Lsn,
        upto: Lsn,
    ) -> impl Iterator<Item = Version> + use<'_> {
        let newest = self.numbers.get(key).map_or(NONE, |page| self.pages[*page as usize].newest);
        let slot = |at: u32| self.slots.get(at as usize);
        std::iter::successors(slot(newest), move |newer| slot(newer.older))
            .skip_while(move |slot| slot.span.end > upto)
            .take_while(move |slot| slot.span.end > after)
            .map(|slot| self.version(slot))
    }

    /// Keys in a range, in no order.
    pub(crate) fn keys(&self, range: Range<PageKey>) -> impl Iterator<Item = PageKey> {
        self.pages.iter().map(|page| page.key).filter(move |key| range.contains(key))
    }

    /// The keys that have versions with ends in `(after, upto]`, ascending, and the size of those.
    pub(crate) fn sizes(&self, after: Lsn, upto: Lsn) -> Vec<(PageKey, Size)> {
        let mut sizes: Vec<_> = self.pages.iter().map(|page| (page.key, Size::default())).collect();
        let slots = (0..).map_while(|at| self.slots.get(at));
        for slot in slots.filter(|slot| after < slot.span.end && slot.span.end <= upto) {
            let (size, bytes) =
                (&mut sizes[slot.page as usize].1, slot.length.saturating_add(ENTRY_BYTES));
            *size = Size {
                versions: size.versions + 1,
                bytes: size.bytes.saturating_add(bytes),
                largest: size.largest.max(bytes),
            };
        }
        sizes.retain(|(_, size)| size.versions > 0);
        sizes.sort_unstable_by_key(|(key, _)| *key);
        sizes
    }

    /// A table of the versions that end above `after` and are `wanted`. Sources at or below `after` are
    /// passed over whole.
    pub(crate) fn filtered(&self, after: Lsn, wanted: impl Fn(Epoch, Span) -> bool) -> Table {
        let mut out = Table::default();
        for (at, source) in self.sources.iter().enumerate().filter(|(_, of)| of.last > after) {
            let slots = (source.first_slot as usize..).map_while(|at| self.slots.get(at));
            let mut slots = slots
                .take_while(|slot| slot.source as usize == at)
                .filter(|slot| slot.span.end > after && wanted(source.epoch, slot.span))
                .peekable();
            if slots.peek().is_some() {
                out.begin(source.epoch, source.bytes.clone());
            }
            for slot in slots {
                if slot.kind() == Kind::Image {
                    out.image_bytes += u64::from(slot.length);
                }
                let slot = out.place(&self.pages[slot.page as usize].key, *slot);
                out.chain(slot);
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: u64, end: u64) -> Span {
        Span { start: Lsn(start), end: Lsn(end) }
    }

    fn key(first: u8) -> PageKey {
        let mut key = PageKey::MIN;
        key.0[0] = first;
        key
    }

    fn ends(table: &Table, page: u8, after: u64, upto: u64) -> Vec<u64> {
        let key = key(page);
        let found = table.newest_first(&key, Lsn(after), Lsn(upto));
        found.map(|version| version.span.end.0).collect()
    }

    fn insert(table: &mut Table, span: Span, epoch: Epoch, pages: &[u8]) {
        let changes: Vec<_> = pages.iter().map(|page| ChangeView::Apply(key(*page))).collect();
        table.begin(epoch, Bytes::new());
        table.insert(span, &changes, &(0..0));
    }

    fn table(parts: &[(u64, u64, &[u8])]) -> Table {
        let mut table = Table::default();
        for (start, end, pages) in parts {
            insert(&mut table, span(*start, *end), Epoch(*start % 7), pages);
        }
        table
    }

    #[test]
    fn late_parts_go_to_their_place_and_known_ones_change_nothing() {
        let mut table = table(&[(0, 10, &[1]), (30, 40, &[1, 2]), (10, 20, &[1]), (20, 30, &[1])]);
        assert_eq!(ends(&table, 1, 0, 100), [40, 30, 20, 10]);
        insert(&mut table, span(10, 20), Epoch(3), &[1]);
        assert_eq!(ends(&table, 1, 0, 100), [40, 30, 20, 10]);
        assert_eq!(ends(&table, 1, 10, 30), [30, 20]);
        assert_eq!(ends(&table, 2, 0, 39), [0; 0]);
        assert_eq!(ends(&table, 9, 0, 100), [0; 0]);
    }

    /// A node that fills a gap while its writer goes on puts one change after another of a hot page below
    /// ever more newer ones: walked from the newest each time, this test would not end.
    #[test]
    fn a_gap_below_a_long_chain_is_filled_without_walking_it_each_time() {
        let mut table = Table::default();
        let mut take = |at: u64| insert(&mut table, span(at, at + 1), Epoch(1), &[1, 2]);
        take(0);
        for at in 1..400_000 {
            take(500_000 + at);
            take(at);
        }
        for page in [1, 2] {
            let ends = ends(&table, page, 0, u64::MAX);
            assert_eq!(ends.len(), 799_999);
            assert!(ends.is_sorted_by(|newer, older| newer > older));
        }
    }

    #[test]
    fn late_parts_in_any_order_go_to_their_places() {
        for seed in 1..50 {
            let mut table = Table::default();
            // Coprime to 101: every number once, in another order for each seed.
            for at in (0..101).map(|at| at * seed % 101) {
                insert(&mut table, span(at, at + 1), Epoch(1), &[1]);
            }
            assert_eq!(ends(&table, 1, 0, 200), (1..=101).rev().collect::<Vec<_>>(), "{seed}");
        }
    }

    #[test]
    fn an_image_stands_right_after_the_change_it_includes() {
        let mut table = table(&[(0, 10, &[1]), (10, 20, &[1])]);
        let page = key(1);
        let first = table.newest_first(&page, Lsn(0), Lsn(10)).next().unwrap();
        table.insert_image(key(1), &first, Bytes::from_static(b"page"));
        let whats = table.newest_first(&page, Lsn(0), Lsn(20)).map(|v| v.what);
        let whats: Vec<What> = whats.collect();
        assert_eq!(whats[1], What::Image(Bytes::from_static(b"page")));
        assert!(matches!(whats[0], What::Apply(_)) && matches!(whats[2], What::Apply(_)));
    }

    #[test]
    fn a_filtered_table_holds_what_was_wanted_in_order() {
        let table = table(&[(0, 10, &[1, 3]), (20, 30, &[1]), (10, 20, &[1, 2])]);
        let later = table.filtered(Lsn(10), |_, _| true);
        assert_eq!(ends(&later, 1, 0, 100), [30, 20]);
        assert_eq!(ends(&later, 3, 0, 100), [0; 0]);
        assert_eq!(
            Vec::from_iter(later.sizes(Lsn::ZERO, Lsn::MAX).iter().map(|(key, _)| *key)),
            [key(1), key(2)]
        );
        let by_epoch = table.filtered(Lsn::ZERO, |epoch, _| epoch != Epoch(3));
        assert_eq!(ends(&by_epoch, 1, 0, 100), [30, 10]);
    }
}
