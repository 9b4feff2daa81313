//! Flushing: writing a segment's durable parts from memory to a new delta layer (S6).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use types::{Lsn, SegmentId};

use crate::compaction::Work;
use crate::compaction::fold::Folder;
use crate::compaction::merge::Sweep;
use crate::error::StoreError;
use crate::pages::Layers;
use crate::pages::version::RangeDelete;
use crate::segment::{NewFiles, Segment};
use crate::store::Store;

impl Store {
    /// Flushes what may be flushed of one segment now, whatever its size.
    ///
    /// # Errors
    /// No such segment, or poisoned.
    pub fn flush_segment(&self, segment: SegmentId) -> Result<bool, StoreError> {
        self.check()?;
        let mut work = self.work();
        let segment = self.segment(segment)?;
        self.flush(&mut work, &segment)
    }

    /// Moves what may be flushed to a page file; false when there is nothing.
    pub(crate) fn flush(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
    ) -> Result<bool, StoreError> {
        self.flush_through(work, segment, Lsn::MAX)
    }

    /// The same, for parts that end at or below `limit`.
    pub(crate) fn flush_through(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
        limit: Lsn,
    ) -> Result<bool, StoreError> {
        let (upto, flushed, low_water, files, deletes) = {
            let index = segment.read();
            let (upto, flushed) = (index.flush_point_below(limit), index.flushed);
            let wanted = |d: &&RangeDelete| d.span.end > flushed && d.span.end <= upto;
            let deletes: Vec<_> = index.deletes.iter().filter(wanted).cloned().collect();
            let low_water = index.state.low_water.min(upto);
            (upto, flushed, low_water, Arc::clone(&index.files), deletes)
        };
        if upto <= flushed {
            return Ok(false);
        }
        work.merge_steps = 0;
        let mut writer = self.writer(segment, (flushed, upto))?;
        for delete in &deletes {
            if !(files.is_empty() && delete.span.end <= low_water) {
                writer.delete(delete.clone());
            }
        }
        let mut sweep = Sweep::new(deletes);
        let fold_parts = self.options.fold_parts;
        let engine = &*self.engine;
        let (older, tight) = (Layers::of(&files), false);
        let mut folder =
            Folder { engine, low_water, fold_parts, tight, older, refused: Vec::new() };
        let table = segment.write().freeze(upto);
        let mut unfolded = 0;
        for key in table.sorted_keys() {
            let mut versions: Vec<_> = table.newest_first(&key, flushed, upto).collect();
            versions.reverse();
            let versions = folder.fold(&key, versions, &sweep.covering(&key));
            unfolded += folder.foldable_bytes(&versions);
            for version in &versions {
                if let Err(error) = writer.push(&key, version) {
                    return Err(self.give_up(writer, &error));
                }
            }
        }
        self.note_refused(segment.id, &folder.refused);
        let file = writer.finish().map_err(|error| self.unless_full(&error))?.map(Arc::new);
        let bytes = file.as_ref().map_or(0, |file| file.meta.stored);
        work.unfolded.retain(|file| file.strong_count() > 0);
        work.unfolded
            .extend(file.iter().filter(|file| unfolded > file.meta.bytes / 2).map(Arc::downgrade));
        let all: Vec<_> = file.iter().chain(files.iter()).cloned().collect();
        drop(files);
        let change = NewFiles { files: all, flushed: upto, horizon: low_water };
        self.commit(work, segment, change, Vec::from_iter(file))?;
        self.counters.flushes.fetch_add(1, Ordering::Relaxed);
        self.counters.flushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(true)
    }
}
