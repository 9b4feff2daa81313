//! Finds the *dense* ranges of a cut: consecutive pages that each got much, as in a bulk load (rule B29). Pure.
//!
//! Such a range gets files of its own. Mixed with the few pages that every cut changes, its file would span most keys of
//! the group, and every piece would need it until it is merged.

use std::ops::Range;

use types::PageKey;

use crate::format::delta::{Action, ENTRY_BYTES, Entry};

/// Keys are opaque, so pages count as consecutive when at least so many follow each other at equal distances.
const PAGES_MIN: usize = 3;

/// One key's entries.
struct Page {
    key: PageKey,
    entries: Range<usize>,
    bytes: usize,
    /// A deletion concerns other keys too.
    deletes: bool,
}

impl Page {
    /// The key as a number, in two parts.
    fn number(&self) -> Option<(u32, u128)> {
        let (high, low) = (self.key.0.first_chunk()?, self.key.0.last_chunk()?);
        (!self.deletes).then(|| (u32::from_be_bytes(*high), u128::from_be_bytes(*low)))
    }

    fn distance_to(&self, next: &Page) -> Option<(u32, u128)> {
        let (from, to) = (self.number()?, next.number()?);
        Some((to.0 - from.0, to.1.wrapping_sub(from.1)))
    }
}

fn pages(entries: &[Entry]) -> Vec<Page> {
    let mut end = 0;
    let page = |own: &[Entry]| {
        end += own.len();
        Page {
            key: own[0].key,
            entries: end - own.len()..end,
            bytes: own.iter().map(|entry| ENTRY_BYTES + entry.payload_bytes()).sum(),
            deletes: own.iter().any(|entry| matches!(entry.action, Action::Delete(_))),
        }
    };
    entries.chunk_by(|one, next| one.key == next.key).map(page).collect()
}

/// Where the dense ranges are in these sorted entries. With chunks of 4 MiB, each has at least 512 KiB, and 1 KiB a
/// page: a few such files above a chunk have it rewritten, so they need no merging.
pub(super) fn dense_ranges(entries: &[Entry], object_bytes: usize) -> Vec<Range<usize>> {
    let (pages, mut ranges) = (pages(entries), Vec::new());
    let mut rest = &pages[..];
    while let [first, second, ..] = rest {
        let step = first.distance_to(second);
        let is_step = |pair: &&[Page]| step.is_some() && pair[0].distance_to(&pair[1]) == step;
        let count = 1 + rest.windows(2).take_while(is_step).count();
        let bytes: usize = rest[..count].iter().map(|page| page.bytes).sum();
        if count >= PAGES_MIN && bytes >= object_bytes / 8 && bytes / count >= object_bytes / 4096 {
            ranges.push(first.entries.start..rest[count - 1].entries.end);
            rest = &rest[count..];
        } else {
            // The last of them may begin the next range.
            rest = &rest[(count - 1).max(1)..];
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use types::Span;

    use super::*;

    fn found(pages: impl IntoIterator<Item = u32>, bytes: usize) -> Vec<(usize, usize)> {
        let entry = |number: u32| {
            let mut key = PageKey::MIN;
            key.0[14..18].copy_from_slice(&number.to_be_bytes());
            Entry { key, span: Span::ZERO, order: 0, action: Action::Put(vec![0; bytes].into()) }
        };
        let entries: Vec<Entry> = pages.into_iter().map(entry).collect();
        dense_ranges(&entries, 4 << 20).iter().map(|range| (range.start, range.end)).collect()
    }

    #[test]
    fn only_many_consecutive_pages_with_large_changes_are_dense() {
        let load = [1, 7].into_iter().chain(500..600).chain(900..1000).chain([5000]);
        assert_eq!(found(load, 8000), [(2, 102), (102, 202)]);
        assert_eq!(found(0..10, 8000), [], "too little");
        assert_eq!(found(0..20_000, 60), [], "as in a vacuum");
        assert_eq!(found((0..1000).map(|number| number * number), 8000), [], "scattered");
    }
}
