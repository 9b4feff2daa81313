//! Flushing: writing a segment's durable parts from memory to page files (S6). Dense ranges go straight into the base
//! (S35), and the rest into a new delta layer. One manifest names them all.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use types::{Lsn, PageKey, SegmentId};

use crate::compaction::dense::{self, Change, Dense};
use crate::compaction::fold::{Folder, PAGE_BYTES};
use crate::compaction::merge::{MergeJob, StepError, Sweep};
use crate::compaction::sources::{Memory, Sources};
use crate::compaction::{Work, policy};
use crate::error::StoreError;
use crate::index::{Size, Table};
use crate::pages::stub::is_downloading;
use crate::pages::version::RangeDelete;
use crate::pages::{Layers, PageFile};
use crate::segment::{NewFiles, Segment};
use crate::store::Store;

/// A flush takes in a dense range only if files have at most so many times the bytes of its changes there. Delta layers
/// that have piled up are left to merges, which go in steps.
const READ_PER_CHANGED: u64 = 5;

/// Above the low-water mark, at most one byte in so many that enters the base is one that folding would have removed.
const SHARE_UNFOLDED: u64 = 8;

/// The size of a segment's pages, about.
fn page_bytes(files: Layers<'_>) -> u64 {
    let sum = |size: fn(&PageFile) -> u64| files.base.iter().map(|file| size(file)).sum::<u64>();
    let average = sum(|file| file.meta.bytes).checked_div(sum(|file| file.meta.images));
    average.unwrap_or(u64::MAX).min(PAGE_BYTES as u64)
}

/// A flush under way.
struct Flush<'a> {
    segment: &'a Arc<Segment>,
    /// It takes the versions and deletions that end in `(after, upto]`.
    table: Arc<Table>,
    deletes: Vec<RangeDelete>,
    after: Lsn,
    upto: Lsn,
    low_water: Lsn,
    /// The segment's files as they are to be, and those among them that are new.
    files: Vec<Arc<PageFile>>,
    new: Vec<Arc<PageFile>>,
}

impl Store {
    /// Flushes what may be flushed of one segment now, whatever its size.
    ///
    /// # Errors
    /// No such segment, or poisoned.
    pub fn flush_segment(&self, segment: SegmentId) -> Result<bool, StoreError> {
        self.check()?;
        let mut work = self.work(segment);
        let segment = self.segment(segment)?;
        self.flush(&mut work, &segment, Lsn::MAX)
    }

    /// Moves all that may be flushed up to `limit` to page files; false when there is nothing.
    pub(crate) fn flush(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
        limit: Lsn,
    ) -> Result<bool, StoreError> {
        let is_frozen = segment.read().frozen_upto().is_some();
        let first = is_frozen && self.flush_once(work, segment, limit)?;
        Ok(self.flush_once(work, segment, limit)? || first)
    }

    /// Flushes a segment that is due, but not beyond the low-water mark unless memory is short or the mark is stuck.
    /// It may only set the parts apart, to be flushed once the mark has passed them (S36). False if it did nothing.
    pub(super) fn flush_settled(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
        is_short: bool,
    ) -> Result<bool, StoreError> {
        let is_hurried =
            is_short || self.ledger().get(segment.id).is_some_and(|row| row.unflushed.is_stuck);
        let index = segment.read();
        let (point, mark) = (index.flush_point(), index.state.low_water);
        let is_frozen = index.frozen_upto().is_some();
        if point <= index.flushed || (point > mark && is_frozen && !is_hurried) {
            return Ok(false);
        }
        let (bytes, settled) = (index.bytes_through(point), index.bytes_through(mark.min(point)));
        drop(index);
        if policy::ends_at_mark(bytes, settled, is_hurried) {
            self.flush_once(work, segment, mark.min(point))
        } else if is_hurried {
            self.flush_once(work, segment, point)
        } else {
            segment.write().freeze(point);
            Ok(true)
        }
    }

    /// One flush, which goes no further than what is set apart already.
    fn flush_once(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
        limit: Lsn,
    ) -> Result<bool, StoreError> {
        let index = segment.read();
        let (after, upto) = (index.flushed, index.flush_point_below(limit));
        if upto <= after {
            return Ok(false);
        }
        let wanted = |delete: &&RangeDelete| delete.span.end > after && delete.span.end <= upto;
        let deletes = index.deletes.iter().filter(wanted).cloned().collect();
        let (low_water, files) = (index.state.low_water.min(upto), Arc::clone(&index.files));
        let may_enter_base = index.whole_files_wanted == 0 && !index.is_damaged();
        drop(index);
        work.merge_steps = 0;
        let table = segment.write().freeze(upto);
        let mut flush = Flush {
            segment,
            table,
            deletes,
            after,
            upto,
            low_water,
            files: files.to_vec(),
            new: Vec::new(),
        };
        if let Err(error) = self.write_files(work, &mut flush, Layers::of(&files), may_enter_base) {
            work.remove_later(&flush.new);
            return Err(error);
        }
        drop(files);
        let bytes = flush.new.iter().map(|file| file.meta.stored).sum();
        let change = NewFiles { files: flush.files, flushed: upto, horizon: low_water };
        self.commit(work, segment, change, flush.new)?;
        self.counters.flushes.fetch_add(1, Ordering::Relaxed);
        self.counters.flushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(true)
    }

    fn write_files(
        &self,
        work: &mut Work,
        flush: &mut Flush<'_>,
        older: Layers<'_>,
        may_enter_base: bool,
    ) -> Result<(), StoreError> {
        let (sizes, page) = (flush.table.sizes(flush.after, flush.upto), page_bytes(older));
        let changes = self.changes(&sizes, page);
        let is_settled = flush.low_water == flush.upto;
        let may_enter_base = may_enter_base
            && (is_settled || self.needs_no_folding(&sizes, page, older, flush.low_water));
        let mut ranges = Vec::new();
        if may_enter_base && !is_downloading(&flush.files) && !self.is_low_on_space() {
            ranges = self.dense_ranges(work, older, &changes);
            // Above the mark the old pages would have to stay beside the new ones.
            ranges.retain(|range| is_settled || range.bytes * SHARE_UNFOLDED <= range.changes);
        }
        let position = |key: PageKey| changes.partition_point(|(changed, _)| *changed < key);
        let (mut sparse, mut done) = (Vec::new(), 0);
        for range in ranges {
            let keys = position(range.from)..range.until.map_or(changes.len(), position);
            if self.write_dense(work, flush, range, &changes[keys.clone()])? {
                sparse.push(&changes[done..keys.start]);
                done = keys.end;
            }
        }
        sparse.push(&changes[done..]);
        self.write_delta_layer(work, flush, older, &sparse)
    }

    /// The keys of a flush, ascending, and about how many bytes each would take in a delta layer.
    fn changes(&self, sizes: &[(PageKey, Size)], page: u64) -> Vec<Change> {
        let folded = |(key, size): &(PageKey, Size)| {
            let image = page.max(size.largest.into());
            let is_long = size.versions as usize > self.options.fold_parts;
            (*key, if is_long { image } else { image.min(size.bytes.into()) })
        };
        sizes.iter().map(folded).collect()
    }

    /// Whether a flush above the low-water mark would gain little by waiting for it, as when each page is filled by one
    /// record. The delta layers that wait count too: a base that reaches beyond them makes them due (S26).
    fn needs_no_folding(
        &self,
        sizes: &[(PageKey, Size)],
        page: u64,
        older: Layers<'_>,
        low_water: Lsn,
    ) -> bool {
        let is_foldable = |size: &&Size| {
            size.versions as usize > self.options.fold_parts
                || u64::from(size.bytes) > page.max(size.largest.into()) * 5 / 4
        };
        let (sizes, bytes) =
            (sizes.iter().map(|(_, size)| size), |size: &Size| u64::from(size.bytes));
        let waiting = older.delta_layers.iter().filter(|file| file.meta.high > low_water);
        let waiting = waiting.map(|file| file.meta.bytes);
        let foldable: u64 = sizes.clone().filter(is_foldable).map(bytes).chain(waiting).sum();
        foldable * SHARE_UNFOLDED <= sizes.map(bytes).sum()
    }

    fn dense_ranges(&self, work: &Work, older: Layers<'_>, changes: &[Change]) -> Vec<Dense> {
        if older.is_empty() && !changes.is_empty() {
            let changes = changes.iter().map(|(_, bytes)| bytes).sum();
            return vec![Dense { from: PageKey::MIN, until: None, bytes: 0, changes }];
        }
        // What a merge under way is about to replace stays as it is.
        let merging = work.merge.as_ref().and_then(|job| job.sources.base_keys());
        let locked = merging.map_or(0..0, |(from, until)| {
            older.base_in_range(&from, &until.unwrap_or(PageKey::MAX))
        });
        let is_last_locked = merging.is_some_and(|(_, until)| until.is_none());
        let is_locked = |at: usize| locked.contains(&at) || (is_last_locked && at >= locked.start);
        dense::ranges((older.base, None), changes, is_locked, self.dense_bytes_min(older.base))
    }

    /// Writes new base files for a range, with what files and memory have there. False if the range is better left to
    /// the delta layer, or its files cannot be read.
    fn write_dense(
        &self,
        work: &mut Work,
        flush: &mut Flush<'_>,
        range: Dense,
        changes: &[Change],
    ) -> Result<bool, StoreError> {
        let segment = flush.segment;
        let Ok(mut sources) = Sources::of_keys(&flush.files, range.from, range.until) else {
            return Ok(false);
        };
        let needed = sources.stored() + range.changes;
        if sources.bytes() > range.changes.saturating_mul(READ_PER_CHANGED)
            || !self.has_space_beside(self.merge_reserve(), segment, needed)?
        {
            return Ok(false);
        }
        sources.memory = Some(Memory {
            table: Arc::clone(&flush.table),
            keys: changes.iter().rev().map(|(key, _)| *key).collect(),
            deletes: flush.deletes.clone(),
            ends: (flush.after, flush.upto),
            bytes: range.changes.saturating_sub(range.bytes),
        });
        let piece = self.piece(&flush.files);
        let Ok(mut job) = MergeJob::new(Arc::clone(segment), sources, flush.low_water, piece, None)
        else {
            return Ok(false);
        };
        let failure = loop {
            match self.merge_step(&mut job) {
                Ok(false) => {}
                Ok(true) => break None,
                Err(failure) => break Some(failure),
            }
        };
        if let Some(failure) = failure {
            self.abandon(work, job)?;
            return match failure {
                StepError::Output(error) => Err(self.unless_full(&error)),
                StepError::Input(_) => Ok(false),
            };
        }
        self.note_refused(segment.id, &job.refused);
        let merged = job.finish();
        flush.new.extend_from_slice(&merged.outputs);
        flush.files = merged.sources.replace_in(&merged.sources.files, &merged.outputs)?;
        Ok(true)
    }

    /// Writes these keys, and the deletions that the base has not taken in.
    fn write_delta_layer(
        &self,
        work: &mut Work,
        flush: &mut Flush<'_>,
        older: Layers<'_>,
        changes: &[&[Change]],
    ) -> Result<(), StoreError> {
        let (low_water, below) = (flush.low_water, Layers::of(&flush.files));
        let deletes: Vec<_> =
            flush.deletes.iter().filter(|delete| below.needs(delete, low_water)).collect();
        if changes.iter().all(|run| run.is_empty()) && deletes.is_empty() {
            return Ok(());
        }
        let mut writer = self.writer(flush.segment, (flush.after, flush.upto))?;
        deletes.into_iter().for_each(|delete| writer.delete(delete.clone()));
        let mut sweep = Sweep::new(std::mem::take(&mut flush.deletes));
        let (engine, fold_parts) = (&*self.engine, self.options.fold_parts);
        let mut folder =
            Folder { engine, low_water, fold_parts, tight: false, older, refused: Vec::new() };
        let mut unfolded = 0;
        for (key, _) in changes.iter().copied().flatten() {
            let mut versions: Vec<_> =
                flush.table.newest_first(key, flush.after, flush.upto).collect();
            versions.reverse();
            let versions = folder.fold(key, versions, &sweep.covering(key));
            unfolded += folder.foldable_bytes(&versions);
            for version in &versions {
                if let Err(error) = writer.push(key, version) {
                    return Err(self.give_up(writer, &error));
                }
            }
        }
        self.note_refused(flush.segment.id, &folder.refused);
        let file = writer.finish().map_err(|error| self.unless_full(&error))?.map(Arc::new);
        work.unfolded.retain(|file| file.strong_count() > 0);
        work.unfolded
            .extend(file.iter().filter(|file| unfolded > file.meta.bytes / 2).map(Arc::downgrade));
        flush.files.splice(..0, file.clone());
        flush.new.extend(file);
        Ok(())
    }
}
