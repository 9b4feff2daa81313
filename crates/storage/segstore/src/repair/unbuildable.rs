//! Tells which pages the engine cannot build at present (S30). Unlike damage, no peer can repair them: each has the
//! same records. They leave the list when they are deleted or replaced.

use types::unbuildable::Marker;
use types::{EngineError, Lsn, PageKey, SegmentId};

use crate::error::StoreError;
use crate::store::Store;
use crate::store::suspects::Suspect;

/// A page whose newest durable version cannot be built.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnbuildablePage {
    /// Its segment.
    pub segment: SegmentId,
    /// Its key.
    pub key: PageKey,
    /// The engine's error, which names the page and the record.
    pub error: String,
}

impl Store {
    /// Has [`Store::unbuildable_pages`] look at a page that was on its list before a restart.
    #[doc(hidden)]
    pub fn suspect_unbuildable(&self, segment: SegmentId, key: PageKey) {
        self.suspects.note(segment, key, Lsn::ZERO);
    }

    /// Of the pages that reads, flushes and merges could not build, those that still cannot be built. It reads only
    /// those that have changed since the last call.
    #[doc(hidden)]
    #[must_use]
    pub fn unbuildable_pages(&self) -> Vec<UnbuildablePage> {
        let suspects = self.suspects.lock().clone();
        let mut pages = Vec::new();
        for ((segment, key), before) in suspects {
            let now = match self.look_again(segment, &key, &before) {
                Ok(now) => now,
                Err(StoreError::NoSegment(_)) => None,
                Err(_) => Some(before),
            };
            let Some(now) = now else {
                self.suspects.lock().remove(&(segment, key));
                continue;
            };
            pages.extend(now.error.clone().map(|error| UnbuildablePage { segment, key, error }));
            self.suspects.lock().insert((segment, key), now);
        }
        pages
    }

    /// `None` if the page is fine or gone.
    fn look_again(
        &self,
        id: SegmentId,
        key: &PageKey,
        before: &Suspect,
    ) -> Result<Option<Suspect>, StoreError> {
        let segment = self.segment(id)?;
        // Above it a part may be missing or void, and a good page would fail.
        let read_point = segment.read().flushable().0;
        if read_point < before.version || before.looked_at == Some(read_point) {
            return Ok(Some(before.clone()));
        }
        let Some(version) = self.version(id, key, read_point)? else { return Ok(None) };
        let error = if before.error.is_some() && version == before.version {
            before.error.clone()
        } else {
            match self.page(&segment, key, read_point) {
                Ok(page) => page.and_then(|(_, content)| self.error_in(key, &content)),
                Err(StoreError::Engine(error)) => Some(error.to_string()),
                Err(error) => return Err(error),
            }
        };
        Ok(error.is_some().then_some(Suspect { version, looked_at: Some(read_point), error }))
    }

    fn error_in(&self, key: &PageKey, content: &[u8]) -> Option<String> {
        let marker = Marker::parse(key, content).filter(|_| self.engine.isolates(key))?;
        let (key, what) = (self.engine.describe(key), marker.reason.to_owned());
        Some(EngineError { key, span: marker.span, what }.to_string())
    }
}
