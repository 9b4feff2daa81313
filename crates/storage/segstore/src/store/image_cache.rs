//! A small cache of backup objects, which answers reads of pages that are not downloaded yet (S23).

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::{Bytes, BytesMut};
use types::{PageKey, SegmentId};

use crate::sync::lock;

/// Objects in the cache of one store at most.
const CACHED_OBJECTS: usize = 32;
/// The newest objects stay whatever their size: the reads that fetched them have yet to be answered.
const CACHED_OBJECTS_MIN: usize = 4;

/// Pages in key order.
pub(crate) type Pages = Vec<(PageKey, Bytes)>;

/// One object in the cache.
pub(crate) struct CachedObject {
    pub(crate) segment: SegmentId,
    pub(crate) keys: Range<PageKey>,
    /// Held while it is fetched, so that other readers wait instead of fetching it, too.
    pub(crate) fetching: Mutex<()>,
    pub(crate) pages: OnceLock<Pages>,
    bytes: AtomicU64,
}

impl CachedObject {
    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Copies pages into one allocation of their size, and returns that size. As fetched they may be slices of a much
/// larger object.
pub(crate) fn compact(pages: &mut Pages) -> u64 {
    let length = pages.iter().map(|(_, page)| page.len()).sum();
    let mut buffer = BytesMut::with_capacity(length);
    for (_, page) in pages.iter_mut() {
        buffer.extend_from_slice(page);
        *page = buffer.split().freeze();
    }
    (length + size_of_val(pages.as_slice())) as u64
}

/// The objects that reads used last, the latest at the back.
#[derive(Default)]
pub(crate) struct ImageCache(pub(crate) Mutex<VecDeque<Arc<CachedObject>>>);

impl ImageCache {
    /// Memory that the cached pages take.
    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.0).iter().map(|object| object.bytes()).sum()
    }

    /// Gives an object its pages, and evicts the least recently used ones beyond `bytes_max`.
    pub(crate) fn fill(&self, object: &CachedObject, mut pages: Pages, bytes_max: u64) {
        object.bytes.store(compact(&mut pages), Ordering::Relaxed);
        object.pages.get_or_init(|| pages);
        let mut all = lock(&self.0);
        let mut bytes: u64 = all.iter().map(|object| object.bytes()).sum();
        while bytes > bytes_max && all.len() > CACHED_OBJECTS_MIN {
            // Neither one that is being fetched, nor this one, whose read comes next.
            let is_spare = |other: &Arc<CachedObject>| {
                other.pages.get().is_some() && !std::ptr::eq(&**other, object)
            };
            let oldest = all.iter().position(is_spare);
            let Some(evicted) = oldest.and_then(|at| all.remove(at)) else { break };
            bytes = bytes.saturating_sub(evicted.bytes());
        }
    }

    pub(crate) fn find(&self, segment: SegmentId, key: &PageKey) -> Option<Arc<CachedObject>> {
        let mut all = lock(&self.0);
        let at = all.iter().rposition(|of| of.segment == segment && of.keys.contains(key))?;
        let found = all.remove(at)?;
        all.push_back(Arc::clone(&found));
        Some(found)
    }

    pub(crate) fn find_or_add(
        &self,
        segment: SegmentId,
        keys: Range<PageKey>,
    ) -> Arc<CachedObject> {
        let mut all = lock(&self.0);
        if let Some(found) = all.iter().find(|of| of.segment == segment && of.keys == keys) {
            return Arc::clone(found);
        }
        if all.len() >= CACHED_OBJECTS {
            all.pop_front();
        }
        let (fetching, pages, bytes) = Default::default();
        let new = Arc::new(CachedObject { segment, keys, fetching, pages, bytes });
        all.push_back(Arc::clone(&new));
        new
    }
}
