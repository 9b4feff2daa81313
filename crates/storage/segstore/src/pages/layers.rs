//! How a segment's page files are layered: delta layers over a base.
//!
//! ```text
//!   keys ─►
//!   ┌───────────────────────────┐ newest
//!   │ delta layer               │ written by flushes and by merges of flushes: each has all keys for one
//!   ├───────────────────────────┤ range of the log; the ranges are disjoint and ascend
//!   │ delta layer               │
//!   ├──────┬──────┬───────┬─────┤
//!   │ base │ base │ base  │ base│ each has one range of keys, with everything up to its `high`
//!   └──────┴──────┴───────┴─────┘
//! ```
//!
//! Rule S18: what a delta layer has of a key at or below the `high` of the key's base file is in the base
//! already, or was hidden by what is there. It is skipped: parts applied twice would make a wrong page, and a
//! deletion would hide what came after it. So base files are replaced one at a time, and a delta layer is
//! removed when every base file that it has changes for has passed it.
//!
//! In a list of files the delta layers come first, newest first; then the base, keys ascending. The first base
//! file begins at the least key, so that there is one for every key, or none at all.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use types::{Engine, Lsn, PageKey};

use super::cursor::Cursor;
use super::file::PageFile;
use super::meta::FileMeta;
use super::version::Found;
use crate::error::{StoreError, not_downloaded};

/// A segment's files, or those below some of them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Layers<'a> {
    pub(crate) delta_layers: &'a [Arc<PageFile>],
    pub(crate) base: &'a [Arc<PageFile>],
}

impl<'a> Layers<'a> {
    pub(crate) fn of(files: &'a [Arc<PageFile>]) -> Layers<'a> {
        let (delta_layers, base) = files.split_at(files.partition_point(|f| f.meta.from.is_none()));
        Layers { delta_layers, base }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.delta_layers.is_empty() && self.base.is_empty()
    }

    /// The base file that a key belongs to.
    fn under(&self, key: &PageKey) -> Option<&'a Arc<PageFile>> {
        let after =
            self.base.partition_point(|file| file.meta.from.is_some_and(|from| from <= *key));
        after.checked_sub(1).and_then(|at| self.base.get(at))
    }

    /// Up to where the key's base has everything.
    pub(crate) fn covered(&self, key: &PageKey) -> Lsn {
        self.under(key).map_or(Lsn::ZERO, |base| base.meta.high)
    }

    /// Up to where every base file has everything: what delta layers have at or below it is needed no more.
    pub(crate) fn covered_everywhere(&self) -> Lsn {
        self.base.iter().map(|file| file.meta.high).min().unwrap_or(Lsn::ZERO)
    }

    /// The base files that have yet to take in changes of this delta layer, the one furthest behind first.
    pub(crate) fn behind(self, delta_layer: &Arc<PageFile>) -> impl Iterator<Item = usize> {
        let mut behind: Vec<usize> = (0..self.base.len()).collect();
        behind.retain(|at| self.base[*at].meta.high < delta_layer.meta.high);
        behind.sort_by_key(|at| self.base[*at].meta.high);
        let from = move |at: usize| self.base.get(at).and_then(|file| file.meta.from);
        // What cannot be read may hold anything.
        let changed =
            move |at: &usize| changes(delta_layer, from(*at), from(at + 1)).unwrap_or(true);
        behind.into_iter().filter(changed)
    }

    /// Adds to `found` what the files know of a page at or below the read point, newest first, until
    /// nothing older matters or it is enough.
    pub(crate) fn collect(
        &self,
        engine: &dyn Engine,
        key: &PageKey,
        read_point: Lsn,
        found: &mut Found,
        enough: &dyn Fn(&Found) -> bool,
    ) -> Result<(), StoreError> {
        let base = self.under(key);
        let covered = base.map_or(Lsn::ZERO, |base| base.meta.high);
        let above = self.delta_layers.iter().take_while(|file| file.meta.high > covered);
        let above = above.map(|file| (file, covered));
        for (file, after) in above.chain(base.map(|base| (base, Lsn::ZERO))) {
            if found.is_done() || enough(found) {
                break;
            }
            if file.meta.is_stub() {
                return Err(not_downloaded());
            }
            file.collect(engine, key, (after, read_point), found)?;
        }
        Ok(())
    }

    /// The delta layers, and of the base what a range of keys concerns.
    pub(crate) fn in_range(&self, from: &PageKey, to: &PageKey) -> Vec<Arc<PageFile>> {
        self.delta_layers.iter().chain(&self.base[self.base_in_range(from, to)]).cloned().collect()
    }

    /// The positions of the base files that a range of keys concerns.
    pub(crate) fn base_in_range(&self, from: &PageKey, to: &PageKey) -> Range<usize> {
        let begins =
            |file: &Arc<PageFile>, key: &PageKey| file.meta.from.is_some_and(|f| f <= *key);
        let first = self.base.partition_point(|file| begins(file, from)).saturating_sub(1);
        let last = self.base.partition_point(|file| file.meta.from.is_some_and(|f| f < *to));
        first..last.max(first)
    }
}

/// Whether a file has a version or a deletion from the first key up to the second, or to the end.
fn changes(
    file: &Arc<PageFile>,
    from: Option<PageKey>,
    until: Option<PageKey>,
) -> Result<bool, StoreError> {
    let from = from.unwrap_or(PageKey::MIN);
    let is_before_end = |key: PageKey| until.is_none_or(|until| key < until);
    let deletes = file.loaded()?.deletes.iter().any(|d| from < d.to && is_before_end(d.from));
    Ok(deletes || Cursor::new(Arc::clone(file), &from)?.peek()?.is_some_and(is_before_end))
}

/// Whether what is said of files fits together: delta layers that follow each other, a base that begins at the
/// least key and ascends, nothing beyond what is flushed. The number of one that does not, otherwise.
pub(crate) fn check(files: &[FileMeta], flushed: Lsn) -> Result<(), u64> {
    let (delta_layers, base) = files.split_at(files.partition_point(|file| file.from.is_none()));
    let mut above = flushed;
    for file in delta_layers {
        if file.high > above || file.low > file.high {
            return Err(file.number);
        }
        above = file.low;
    }
    let mut before: Option<PageKey> = None;
    for file in base {
        let follows = match (before, file.from) {
            (None, Some(from)) => from == PageKey::MIN,
            (Some(before), Some(from)) => before < from,
            (_, None) => false,
        };
        if !follows || file.high > flushed || file.low != Lsn::ZERO {
            return Err(file.number);
        }
        before = file.from;
    }
    let mut first_entries = BTreeMap::new();
    for (at, file) in files.iter().enumerate() {
        let next = files.get(at + 1).and_then(|next| next.from);
        let fits = file.slice.is_none_or(|slice| slice.until == next && slice.bytes <= file.bytes);
        // Only slices share a file.
        let agrees = first_entries.insert(file.number, file).is_none_or(|other| {
            other.slice.and(file.slice).is_some() && other.without_keys() == file.without_keys()
        });
        if !(fits && agrees) {
            return Err(file.number);
        }
    }
    Ok(())
}
