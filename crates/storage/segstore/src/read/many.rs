//! Reading many pages at once: each is looked up as in `page`, but neighbours share their file reads.

use std::sync::Arc;

use types::{Lsn, PageKey, SegmentId};
use wire::PageAnswer;

use crate::error::StoreError;
use crate::pages::Layers;
use crate::pages::bad::after;
use crate::pages::ranges::BlockRange;
use crate::store::Store;

/// Keys whose blocks are held in memory together.
const KEYS_AT_ONCE: usize = 64;
/// A file's blocks are read together when there are at most this many for each key; beyond, most would be wasted.
const BLOCKS_PER_KEY: usize = 2;

impl Store {
    /// [`Store::read_page`] for each key in turn, as the iterator advances.
    pub fn read_pages<'a>(
        &'a self,
        segment: SegmentId,
        keys: &'a [PageKey],
        read_point: Lsn,
    ) -> impl Iterator<Item = PageAnswer> + 'a {
        self.each(segment, keys, read_point, move |key| self.read_page(segment, key, read_point))
    }

    /// [`Store::read_version`] for each key.
    ///
    /// # Errors
    /// The first key's that has one.
    pub fn read_versions(
        &self,
        segment: SegmentId,
        keys: &[PageKey],
        read_point: Lsn,
    ) -> Result<Vec<Option<Lsn>>, StoreError> {
        let version = |key: &PageKey| self.read_version(segment, key, read_point);
        self.each(segment, keys, read_point, version).collect()
    }

    fn each<'a, T: 'a>(
        &'a self,
        segment: SegmentId,
        keys: &'a [PageKey],
        read_point: Lsn,
        read: impl Fn(&PageKey) -> T + Copy + 'a,
    ) -> impl Iterator<Item = T> + 'a {
        keys.chunks(KEYS_AT_ONCE).flat_map(move |keys| {
            let ranges = self.expect_keys(segment, keys, read_point);
            keys.iter().map(move |key| {
                let _held = &ranges;
                read(key)
            })
        })
    }

    /// Announces the keys to the files that may have them.
    fn expect_keys(
        &self,
        id: SegmentId,
        keys: &[PageKey],
        read_point: Lsn,
    ) -> Vec<Arc<BlockRange>> {
        let bounds = keys.iter().min().zip(keys.iter().max()).filter(|(first, last)| first < last);
        let Some((first, last)) = bounds else { return Vec::new() };
        let Ok(segment) = self.segment(id) else { return Vec::new() };
        let files = Arc::clone(&segment.read().files);
        let files = Layers::of(&files).in_range(first, &after(last));
        let wanted = files.iter().filter(|file| file.meta.low < read_point);
        let blocks_max = keys.len() * BLOCKS_PER_KEY;
        wanted.filter_map(|file| file.expect_keys((first, last), blocks_max)).collect()
    }
}
