//! Folding: a page's parts into images, and versions that no read can ask for into nothing.
//!
//! Rules: nothing that a read point at or above the low-water mark can see changes (S7); a chain
//! above about [`crate::Options::fold_parts`] parts gets an image (S8). What the engine refuses stays
//! as it is while a marker could hold it, and then becomes one (S11): the page is not served from a guess.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use types::unbuildable::{self, Marker};
use types::{Engine, Lsn, PageKey};

use crate::pages::Layers;
use crate::pages::version::{Found, Place, Version, What};

/// The size of a page where none is known. A chain with this many bytes of parts is folded whatever its length.
pub(crate) const PAGE_BYTES: usize = 8192;

/// Above the low-water mark an image is extra, as the parts stay too. There a chain gets one only after this
/// many times `fold_parts` parts.
const UNSETTLED_FOLDS: usize = 32;

/// A part of this size is written as the image that it produces, if that is smaller. Its body would otherwise be
/// stored once for each of the pages that it changes.
const LARGE_PART_BYTES: usize = 512 << 10;

fn is_large(version: &Version) -> bool {
    matches!(&version.what, What::Apply(body) if body.len() > LARGE_PART_BYTES)
}

/// Brings the versions' bodies into the processor's cache. They lie all over the log, and are waited for together here
/// rather than one after another.
fn prefetch(versions: &[Version]) {
    let ends =
        versions.iter().filter_map(|version| version.bytes().first().zip(version.bytes().last()));
    std::hint::black_box(ends.fold(0, |sum, (first, last)| sum ^ first ^ last));
}

/// What folding needs to know besides the versions.
pub(crate) struct Folder<'a> {
    pub(crate) engine: &'a dyn Engine,
    /// No read point below this comes any more.
    pub(crate) low_water: Lsn,
    pub(crate) fold_parts: usize,
    /// Whether a page that has an image gets a new one for a single part after it: what is written is to
    /// be as small as the pages are.
    pub(crate) tight: bool,
    /// Files below the ones being written; none when there is nothing below.
    pub(crate) older: Layers<'a>,
    /// Pages whose chains the engine refused.
    pub(crate) refused: Vec<PageKey>,
}

impl Folder<'_> {
    /// Bytes that folding would replace once the low-water mark has passed these versions of a page.
    pub(crate) fn foldable_bytes(&self, versions: &[Version]) -> u64 {
        let bytes = || versions.iter().map(|version| version.bytes().len() as u64).sum();
        if versions.len() > self.fold_parts { bytes() } else { 0 }
    }

    /// Folds one page's versions (ascending, all of the files being written), given the deletions
    /// that cover it. Returns what is to be written.
    pub(crate) fn fold(
        &mut self,
        key: &PageKey,
        mut versions: Vec<Version>,
        deletes: &[Place],
    ) -> Vec<Version> {
        prefetch(&versions);
        let deleted_at = |limit: Lsn| deletes.iter().filter(|(end, _)| *end <= limit).max();
        let deleted = deleted_at(self.low_water).copied();
        let mut whole = self.older.is_empty() || deleted.is_some();
        let mut keep_from = 0;
        for (at, version) in versions.iter().enumerate() {
            if version.span.end > self.low_water {
                break;
            }
            if deleted.is_some_and(|place| version.place() < place) {
                keep_from = at + 1;
            } else if version.is_base(self.engine, key) {
                keep_from = at;
                whole = true;
            }
        }
        versions.drain(..keep_from);
        let settled = versions.partition_point(|version| version.span.end <= self.low_water);
        if self.is_long(&versions[..settled]) {
            match self.image(key, &versions[..settled], whole) {
                Some(image) => {
                    versions.splice(..settled, [image]);
                }
                None => return versions,
            }
        }
        self.add_images(key, versions, deletes, whole)
    }

    fn is_long(&self, versions: &[Version]) -> bool {
        let (mut parts, mut part_bytes, mut page_bytes) = (0, 0, PAGE_BYTES);
        for version in versions {
            match &version.what {
                What::Apply(body) => {
                    parts += 1;
                    part_bytes += body.len();
                }
                What::Put(page) | What::Image(page) => page_bytes = page.len().max(256),
            }
        }
        let based = versions.first().is_some_and(|v| !matches!(v.what, What::Apply(_)));
        parts > self.fold_parts
            || (parts > 1 && part_bytes > page_bytes)
            || (parts > 0 && based && self.tight)
    }

    /// The page just before `versions`, from the files below.
    fn below(&mut self, key: &PageKey) -> Option<Vec<u8>> {
        let mut found = Found::default();
        self.older.collect(self.engine, key, Lsn::MAX, &mut found, &|_| false).ok()?;
        match found.build(self.engine, key) {
            Ok(page) => Some(page.map(|(_, bytes)| bytes.to_vec()).unwrap_or_default()),
            Err(_) => {
                self.refuse(key);
                None
            }
        }
    }

    fn refuse(&mut self, key: &PageKey) {
        if self.refused.last() != Some(key) {
            self.refused.push(*key);
        }
    }

    fn step(&mut self, key: &PageKey, page: &mut Vec<u8>, version: &Version) -> Option<()> {
        match &version.what {
            What::Apply(body) => {
                if unbuildable::is_marker(key, page) && self.engine.isolates(key)
                    || self.engine.apply(key, page, version.span, body).is_err()
                {
                    self.refuse(key);
                    return None;
                }
            }
            What::Put(bytes) | What::Image(bytes) => {
                page.clear();
                page.extend_from_slice(bytes);
            }
        }
        Some(())
    }

    /// The page after all of `versions`, as the last one's image.
    fn image(&mut self, key: &PageKey, versions: &[Version], whole: bool) -> Option<Version> {
        let last = versions.last()?;
        let below = if whole { Vec::new() } else { self.below(key)? };
        // Only the first can be a base: `fold` has dropped what was before the last one.
        let (base, parts) = match versions.split_first()? {
            (Version { what: What::Put(page) | What::Image(page), .. }, parts) => {
                (&page[..], parts)
            }
            _ => (&below[..], versions),
        };
        let parts = parts.iter().map(|part| (part.span, &part.bytes()[..]));
        let Ok(page) = unbuildable::build(self.engine, key, base, parts) else {
            self.refuse(key);
            return None;
        };
        if let Some(marker) = Marker::parse(key, &page).filter(|_| self.engine.isolates(key)) {
            self.refuse(key);
            // Every later flush would write the whole history again.
            if marker.has_history() {
                return None;
            }
        }
        Some(Version { what: What::Image(page.into()), ..last.clone() })
    }

    /// Whether a chain that is too short for an image ends with one anyway, as it is long with the parts in older delta layers.
    /// Counting those takes reads, so only a sample is counted: a chain is drawn with the chance of its share of the interval.
    fn is_drawn(&self, key: &PageKey, versions: &[Version], interval: usize) -> bool {
        let is_unsettled_part = |version: &Version| {
            matches!(version.what, What::Apply(_)) && version.span.end > self.low_water
        };
        let parts = versions.iter().rev().take_while(|version| is_unsettled_part(version)).count();
        let Some(last) =
            versions.last().filter(|_| (self.fold_parts + 1..=interval).contains(&parts))
        else {
            return false;
        };
        let mut hasher = DefaultHasher::new();
        (key, last.span.end).hash(&mut hasher);
        let mut below = Found::default();
        versions.iter().all(|version| matches!(version.what, What::Apply(_)))
            && hasher.finish() % (interval as u64) < parts as u64
            && self.older.collect(self.engine, key, Lsn::MAX, &mut below, &|_| false).is_ok()
            && below.part_count() + parts > interval
    }

    /// Puts images between the parts of a chain that is long although reads may still want every
    /// version of it, and in the place of large parts.
    fn add_images(
        &mut self,
        key: &PageKey,
        versions: Vec<Version>,
        deletes: &[Place],
        whole: bool,
    ) -> Vec<Version> {
        let interval = self.fold_parts * UNSETTLED_FOLDS;
        let is_part = |version: &&Version| matches!(version.what, What::Apply(_));
        let ends_with_image = !whole && self.is_drawn(key, &versions, interval);
        let is_short = versions.iter().filter(is_part).count() <= interval;
        if is_short && !ends_with_image && !versions.iter().any(is_large) {
            return versions;
        }
        let Some(mut page) = (if whole { Some(Vec::new()) } else { self.below(key) }) else {
            return versions;
        };
        let mut out = Vec::with_capacity(versions.len() + versions.len() / interval + 1);
        let (mut since, mut before) = (0, None);
        for (at, version) in versions.iter().enumerate() {
            let between = |place: &&Place| {
                **place < version.place() && before.is_none_or(|before| before < **place)
            };
            if deletes.iter().any(|place| between(&place)) {
                page.clear();
                since = 0;
            }
            before = Some(version.place());
            if self.step(key, &mut page, version).is_none() {
                return versions;
            }
            if is_large(version) && page.len() < LARGE_PART_BYTES {
                // An earlier fold may have put its image after it already.
                if versions.get(at + 1).is_none_or(|next| next.place() != version.place()) {
                    out.push(Version { what: What::Image(page.clone().into()), ..version.clone() });
                }
                since = 0;
                continue;
            }
            out.push(version.clone());
            since = if matches!(version.what, What::Apply(_)) { since + 1 } else { 0 };
            // An earlier fold may have put the image there already.
            let has_image =
                versions.get(at + 1).is_some_and(|next| next.place() == version.place());
            let is_due = since >= interval || ends_with_image && at + 1 == versions.len();
            if is_due && !has_image {
                let what = What::Image(page.clone().into());
                out.push(Version { what, ..version.clone() });
                since = 0;
            }
        }
        out
    }
}
