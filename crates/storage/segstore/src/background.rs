//! Work that yields to reads and appends: flush, recycle, merge, remove; one unit at a time.
//!
//! One unit runs at a time (the `work` lock), so file sets change in one place. Every failed write
//! stops the store; a damaged input stops only the work on its segment.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use env::{DiskError, ErrorKind};
use types::{Lsn, SegmentId};

use crate::choose::{self, Merge, Unflushed};
use crate::error::StoreError;
use crate::fold::Folder;
use crate::freed::{self, Estimates};
use crate::layers::Layers;
use crate::log;
use crate::log::ring::Recycled;
use crate::mend::Mended;
use crate::merge::{MergeJob, Merged, Sources, StepError, Sweep};
use crate::options::{BACKLOG_TOTALS, Options};
use crate::pages::block::Binding;
use crate::pages::{PageFile, PageWriter};
use crate::segment::{NewFiles, Segment};
use crate::store::{Store, lock};
use crate::version::RangeDelete;

/// What background work remembers between units.
#[derive(Default)]
pub(crate) struct Work {
    pub(crate) merge: Option<MergeJob>,
    /// Mends whose pages are here and whose merge has not begun.
    pub(crate) mended: VecDeque<Mended>,
    /// Files no manifest names, to be removed once nobody reads them.
    pub(crate) graveyard: Vec<(Arc<Segment>, Arc<PageFile>)>,
    /// Uppers that are mostly long chains above the low-water mark, to be folded once it has passed them.
    /// After a restart they wait for an ordinary merge.
    unfolded: Vec<Weak<PageFile>>,
    /// Where the last merge choice looked, so that segments take turns.
    turn: usize,
    freed_by_flush: Estimates<u64>,
    freed_by_merge: Estimates<Vec<u64>>,
}

impl Work {
    /// The oldest upper that would shrink if it were written again now.
    fn fold_due(&self, files: &[Arc<PageFile>], low_water: Lsn) -> Option<Merge> {
        let is_unfolded = |file| self.unfolded.iter().any(|of| of.as_ptr() == Arc::as_ptr(file));
        let mut uppers = Layers::of(files).uppers.iter();
        let at = uppers.rposition(|file| file.meta.high <= low_water && is_unfolded(file))?;
        Some(Merge::Uppers(at..at + 1))
    }
}

impl Store {
    pub(crate) fn work_unit(&self, work: &mut Work) -> Result<bool, StoreError> {
        if self.bury(work)? || self.tidy_log()? || self.maintain_reserve()? {
            return Ok(true);
        }
        let segments = self.all_segments();
        let size = |segment| unflushed(segment, freed::by_flush(segment, &mut work.freed_by_flush));
        let sizes: Vec<Unflushed> = segments.iter().map(Arc::as_ref).map(size).collect();
        let chosen = choose::flush(&sizes, &self.options).and_then(|at| segments.get(at));
        let piled_up = chosen.is_some_and(|segment| is_piled_up(segment));
        self.leisure.hurry(piled_up || choose::owed(&sizes) > self.options.flush_total_bytes);
        if let Some(segment) = chosen {
            // What is not flushed yet costs memory, and is bounded by `is_behind`; files cost every read.
            if piled_up && self.merge(work)? {
                return Ok(true);
            }
            let freed = if self.is_log_overlong() { self.retire(work) } else { Ok(false) };
            let done = match freed {
                Ok(false) => self.flush(work, segment).map(|_| true),
                done => done,
            };
            return self.or_make_room(work, done);
        }
        let freed = match self.retire_damaged(work) {
            Ok(false) => self.retire(work),
            done => done,
        };
        Ok(self.or_make_room(work, freed)? || self.merge(work)?)
    }

    /// What was done; where there was no room for it, something is freed instead.
    fn or_make_room(
        &self,
        work: &mut Work,
        done: Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        match done {
            Err(full) if full.is_full() => {
                let news = self.note_low_on_space();
                let freed = match self.make_room(work) {
                    Err(full) if full.is_full() => false,
                    freed => freed?,
                };
                (freed || news || self.release_reserve()?).then_some(true).ok_or(full)
            }
            done => done,
        }
    }

    /// Whether flushes have been due for so long that most of the log is flushed, and waits to be let go of.
    fn is_log_overlong(&self) -> bool {
        let unflushed = BACKLOG_TOTALS.saturating_mul(self.options.flush_total_bytes);
        let oldest = lock(&self.log).oldest_needed();
        self.lives.bytes_from(oldest) > self.log_retained().saturating_add(unflushed)
    }

    /// Frees what can be freed without writing page files: what the merge under way has written so far, which a
    /// flush that is due would keep from ever going on, and log files that nobody needs.
    fn make_room(&self, work: &mut Work) -> Result<bool, StoreError> {
        if let Some(job) = work.merge.take() {
            self.abandon(work, job)?;
            return Ok(true);
        }
        let freed = match self.retire_damaged(work) {
            Err(full) if full.is_full() => false,
            done => done?,
        };
        Ok(freed || self.retire(work)?)
    }

    fn bury(&self, work: &mut Work) -> Result<bool, StoreError> {
        let unused = |(_, file): &(Arc<Segment>, Arc<PageFile>)| Arc::strong_count(file) == 1;
        let Some(at) = work.graveyard.iter().position(unused) else { return Ok(false) };
        let (segment, file) = work.graveyard.swap_remove(at);
        env::recipes::remove_all(&*self.disk, &segment.dir, &[file.name()])
            .map_err(|error| self.fatal(&error))?;
        Ok(true)
    }

    /// Spare log files to keep: one flush frees several, and a new one has to be zeroed first.
    fn spares_max(&self) -> usize {
        let Options { log_retain_bytes, log_file_bytes, .. } = self.options;
        (log_retain_bytes / 4 / log_file_bytes).clamp(2, 8) as usize
    }

    fn tidy_log(&self) -> Result<bool, StoreError> {
        // Appends wait for this lock, so files are removed and zeroed outside of it.
        let (recycled, wanted) = {
            let mut log = lock(&self.log);
            let recycled = log.recycle(self.spares_max());
            let wants_spare = recycled.is_none() && !self.is_low_on_space();
            let wanted = if wants_spare { log.spare_wanted() } else { None };
            (recycled, wanted)
        };
        match recycled {
            Some(Recycled::Kept) => return Ok(true),
            Some(Recycled::Remove(name)) => {
                env::recipes::remove_all(&*self.disk, &self.log_dir(), &[name])
                    .map_err(|error| self.fatal(&error))?;
                return Ok(true);
            }
            None => {}
        }
        let Some(name) = wanted else { return Ok(false) };
        let bytes = self.options.log_file_bytes;
        // A group's six nodes want one at the same moment, so no quorum hides what it costs commits.
        let write: env::recipes::Write<'_> =
            &|file, at, zeros| self.leisure.write_durable(file, at, zeros);
        match log::ring::create(&*self.disk, &self.log_dir(), name, bytes, write) {
            Ok(file) => lock(&self.log).add_spare(file),
            // Other work may free a file.
            Err(error) if error.kind == ErrorKind::Full => return Ok(false),
            Err(error) => return Err(self.fatal(&error)),
        }
        Ok(true)
    }

    /// Whether far more waits in memory than ever should, and what is appended meanwhile makes it worse:
    /// nothing but time is missing, for background work, or for peers to bring files and parts.
    ///
    /// What waits for a durable point only does not count: appending is what brings that.
    pub(crate) fn is_outrun(&self) -> bool {
        let limit = self.options.flush_total_bytes.saturating_mul(BACKLOG_TOTALS);
        let segments = self.all_segments();
        let unflushed_bytes: u64 = segments.iter().map(|segment| segment.read().bytes).sum();
        if unflushed_bytes <= limit {
            return false;
        }
        let sizes: Vec<Unflushed> = segments.iter().map(|segment| unflushed(segment, 0)).collect();
        let waiting: u64 = segments.iter().map(|segment| segment.read().waiting_for_peers()).sum();
        choose::owed(&sizes) + waiting > limit
    }

    pub(crate) fn writer(
        &self,
        segment: &Segment,
        range: (Lsn, Lsn),
    ) -> Result<PageWriter, StoreError> {
        self.create_file(segment, range).map_err(|error| self.unless_full(&error))
    }

    fn create_file(&self, segment: &Segment, range: (Lsn, Lsn)) -> Result<PageWriter, DiskError> {
        let number = segment.next_file();
        let salt = self.identity.incarnation.0 as u64;
        let binding = Binding { segment: segment.id, birth: salt.rotate_left(32) ^ number };
        let bytes = self.options.block_bytes;
        let disk = (Arc::clone(&self.disk), Arc::clone(&self.leisure));
        PageWriter::create(disk, &segment.dir, number, self.keys.new_format(binding)?, range, bytes)
    }

    /// Moves what may be flushed to a page file; false when there is nothing.
    pub(crate) fn flush(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
    ) -> Result<bool, StoreError> {
        let (upto, flushed, low_water, files, deletes) = {
            let index = segment.read();
            let (upto, flushed) = (index.flush_point(), index.flushed);
            let wanted = |d: &&RangeDelete| d.span.end > flushed && d.span.end <= upto;
            let deletes: Vec<_> = index.deletes.iter().filter(wanted).cloned().collect();
            let low_water = index.state.low_water.min(upto);
            (upto, flushed, low_water, Arc::clone(&index.files), deletes)
        };
        if upto <= flushed {
            return Ok(false);
        }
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
        let mut folder = Folder { engine, low_water, fold_parts, tight, older, refused: 0 };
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
        self.counters.engine_errors.fetch_add(folder.refused, Ordering::Relaxed);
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

    /// Ends a file that could not be written: of a full disk nothing is left but the error.
    pub(crate) fn give_up(&self, writer: PageWriter, error: &DiskError) -> StoreError {
        match writer.abandon() {
            Ok(()) => self.unless_full(error),
            Err(error) => self.fatal(&error),
        }
    }

    /// Puts a new set of files in place; when there is no room even for the manifest that says so, those
    /// that are new among them are removed.
    pub(crate) fn commit(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
        change: NewFiles,
        new: Vec<Arc<PageFile>>,
    ) -> Result<(), StoreError> {
        let gone = match self.save(segment, Some(change), |_| {}) {
            Ok(gone) => gone,
            Err(error) => {
                work.graveyard.extend(new.into_iter().map(|file| (Arc::clone(segment), file)));
                return Err(error);
            }
        };
        work.graveyard.extend(gone.into_iter().map(|file| (Arc::clone(segment), file)));
        Ok(())
    }

    /// One step of the merge under way, or the choice of the next.
    fn merge(&self, work: &mut Work) -> Result<bool, StoreError> {
        let Some(mut job) = work.merge.take() else { return self.begin_merge(work) };
        let (fold_parts, bytes) = (self.options.fold_parts, self.options.merge_step_bytes);
        let (segment, range) = (Arc::clone(&job.segment), job.sources.range());
        let create = || self.create_file(&segment, range);
        match job.step(&*self.engine, fold_parts, bytes, &create) {
            Ok(false) => work.merge = Some(job),
            Ok(true) => self.end_merge(work, job)?,
            Err(StepError::Output(error)) => {
                self.abandon(work, job)?;
                return Err(self.unless_full(&error));
            }
            // The file remembers what it is; the segment is merged again when it has been mended.
            Err(StepError::Input) => self.abandon(work, job)?,
        }
        Ok(true)
    }

    pub(crate) fn abandon(&self, work: &mut Work, job: MergeJob) -> Result<(), StoreError> {
        let segment = Arc::clone(&job.segment);
        let (files, patch) = job.abandon().map_err(|error| self.fatal(&error))?;
        work.graveyard.extend(files.into_iter().map(|file| (Arc::clone(&segment), file)));
        patch.into_iter().for_each(|patch| work.discard(&segment, patch));
        Ok(())
    }

    /// Ends the merge that is under way if it is this segment's: its files are about to change.
    pub(crate) fn abandon_merge(&self, work: &mut Work, id: SegmentId) -> Result<(), StoreError> {
        match work.merge.take_if(|job| job.segment.id == id) {
            Some(job) => self.abandon(work, job),
            None => Ok(()),
        }
    }

    /// Whether there is room for so many bytes of page files that can wait: a copy's, or a repair's.
    pub(crate) fn has_room(&self, segment: &Segment, needed: u64) -> Result<bool, StoreError> {
        self.has_room_beside(self.options.reserve_bytes, segment, needed)
    }

    fn has_room_beside(
        &self,
        reserve: u64,
        segment: &Segment,
        needed: u64,
    ) -> Result<bool, StoreError> {
        let kept = reserve + self.claims.bytes();
        Ok(self.disk.free_bytes(&segment.dir)? >= needed.saturating_add(kept))
    }

    fn begin_merge(&self, work: &mut Work) -> Result<bool, StoreError> {
        if self.merge_mend(work)? {
            return Ok(true);
        }
        let segments = self.all_segments();
        for step in 0..segments.len() {
            let at = (work.turn + step) % segments.len();
            let segment = &segments[at];
            let (files, low_water, damaged) = {
                let index = segment.read();
                (Arc::clone(&index.files), index.state.low_water, index.is_damaged())
            };
            let (all, files) = (&files, &files[unsettled_uppers(&files, low_water)..]);
            let deletes = files.iter().map(|file| file.meta.deletes as usize).sum();
            let estimate = || freed::by_merge(Layers::of(files), low_water);
            let what = self.choose_merge(files, || work.freed_by_merge.get(all, deletes, estimate));
            let what = what.or_else(|| work.fold_due(files, low_water));
            let Some(what) = what.filter(|_| !damaged) else { continue };
            let sources = Sources { files: files.to_vec(), what };
            if !self.has_room_beside(self.merge_reserve(), segment, sources.stored())? {
                continue;
            }
            work.turn = at + 1;
            let low_water = low_water.min(sources.range().1);
            let piece = self.piece(files);
            // What cannot be read remembers that, and is mended first.
            work.merge = MergeJob::new(Arc::clone(segment), sources, low_water, piece, None).ok();
            return Ok(true);
        }
        Ok(false)
    }

    fn choose_merge(
        &self,
        files: &[Arc<PageFile>],
        frees: impl FnOnce() -> Vec<u64>,
    ) -> Option<Merge> {
        let layers = Layers::of(files);
        if crate::image::stub(files).is_some() {
            return crate::image::merge_above(layers.uppers);
        }
        let metas = |files: &[Arc<PageFile>]| files.iter().map(|f| f.meta).collect::<Vec<_>>();
        let frees = frees();
        let (uppers, base) = (metas(layers.uppers), metas(layers.base));
        let blocking = || layers.first_behind(layers.uppers.last()?);
        let chosen = choose::merge(&uppers, &base, &frees, self.options.base_bytes_min, blocking);
        chosen.or_else(|| self.keys.merge_to_encrypt(files))
    }

    /// Bytes of one of a segment's base files.
    pub(crate) fn piece(&self, files: &[Arc<PageFile>]) -> u64 {
        let base = Layers::of(files).base.iter().map(|file| file.meta.bytes).sum();
        choose::piece(base, self.options.base_bytes_min)
    }

    fn end_merge(&self, work: &mut Work, job: MergeJob) -> Result<(), StoreError> {
        let segment = Arc::clone(&job.segment);
        self.counters.engine_errors.fetch_add(job.refused, Ordering::Relaxed);
        let Merged { sources, outputs, horizon, patch } = job.finish();
        let mends = patch.is_some();
        patch.into_iter().for_each(|patch| work.discard(&segment, patch));
        let (files, flushed) = {
            let index = segment.read();
            (Arc::clone(&index.files), index.flushed)
        };
        let bytes: u64 = outputs.iter().map(|file| file.meta.stored).sum();
        let all = merged(&files, &sources, &outputs);
        drop((files, sources));
        self.commit(work, &segment, NewFiles { files: all, flushed, horizon }, outputs)?;
        self.counters.mends.fetch_add(u64::from(mends), Ordering::Relaxed);
        self.counters.merges.fetch_add(1, Ordering::Relaxed);
        self.counters.merged_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// The files after a merge: its outputs in the place of what they replace, without the oldest uppers
/// that the base has taken in. Flushes may have come meanwhile, on top.
fn merged(
    files: &[Arc<PageFile>],
    sources: &Sources,
    outputs: &[Arc<PageFile>],
) -> Vec<Arc<PageFile>> {
    let replaced = |file: &Arc<PageFile>| sources.replaced().iter().any(|r| Arc::ptr_eq(r, file));
    let is_base = matches!(sources.what, Merge::Base(_));
    let Layers { uppers, base } = Layers::of(files);
    let place = |layer: &[Arc<PageFile>], mine: bool| {
        let mut kept: Vec<_> = layer.iter().filter(|file| !replaced(file)).cloned().collect();
        if mine {
            // Uppers are newest first, the base is in the order of keys.
            let newer = |file: &Arc<PageFile>, new: &Arc<PageFile>| match is_base {
                true => file.meta.from < new.meta.from,
                false => file.meta.low >= new.meta.high,
            };
            let at = |new: &Arc<PageFile>| kept.partition_point(|file| newer(file, new));
            let at = outputs.first().map_or(0, at);
            kept.splice(at..at, outputs.iter().cloned());
        }
        kept
    };
    let (mut uppers, base) = (place(uppers, !is_base), place(base, is_base));
    let below = Layers { uppers: &[], base: &base };
    let is_taken_in = |upper: &mut _| !base.is_empty() && below.first_behind(upper).is_none();
    while uppers.pop_if(is_taken_in).is_some() {}
    uppers.extend(base);
    uppers
}

/// How many of the newest uppers a merge leaves alone, as if they had been flushed after it began.
fn unsettled_uppers(files: &[Arc<PageFile>], low_water: Lsn) -> usize {
    let Layers { uppers, base } = Layers::of(files);
    let metas = |files: &[Arc<PageFile>]| files.iter().map(|f| f.meta).collect::<Vec<_>>();
    choose::unsettled(&metas(uppers), &metas(base), low_water)
}

/// Whether so many uppers lie on a segment that they are merged before another one is put there.
pub(crate) fn is_piled_up(segment: &Segment) -> bool {
    let files = Arc::clone(&segment.read().files);
    Layers::of(&files).uppers.len() > 2 * choose::UPPERS_MAX
}

/// What a flush of this segment would take, if its deletions free so many bytes.
fn unflushed(segment: &Segment, frees: u64) -> Unflushed {
    let index = segment.read();
    // Links are not gone through where nothing can come of it.
    let flushable = if index.bytes > 0 { index.flushable().1 } else { 0 };
    let files = index.files.iter().map(|file| file.meta.bytes).sum();
    Unflushed { bytes: index.bytes, flushable, frees, files }
}
