//! A small cache of backup objects, which answers reads of pages that are not downloaded yet (S23).

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use types::{PageKey, SegmentId};

use crate::sync::lock;

/// Objects in the cache of one store; each has about 4 MiB.
const CACHED_OBJECTS: usize = 32;

/// Pages in key order.
pub(crate) type Pages = Vec<(PageKey, Bytes)>;

/// One object in the cache.
pub(crate) struct CachedObject {
    pub(crate) segment: SegmentId,
    pub(crate) keys: Range<PageKey>,
    /// Held while it is fetched, so that other readers wait instead of fetching it, too.
    pub(crate) fetching: Mutex<()>,
    pub(crate) pages: OnceLock<Pages>,
}

/// The objects that reads used last, the latest at the back.
#[derive(Default)]
pub(crate) struct ImageCache(pub(crate) Mutex<VecDeque<Arc<CachedObject>>>);

impl ImageCache {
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
        let (fetching, pages) = Default::default();
        let new = Arc::new(CachedObject { segment, keys, fetching, pages });
        all.push_back(Arc::clone(&new));
        new
    }
}
