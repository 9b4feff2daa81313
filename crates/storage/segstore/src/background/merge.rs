//! Running merges: chooses the next one, advances it a step at a time, and commits its output. Repairs go first.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use types::Lsn;

use crate::compaction::estimates;
use crate::compaction::merge::{MergeJob, Merged, Sources, StepError};
use crate::compaction::patch::{PendingRepair, find_damage};
use crate::compaction::policy::{self, DELTA_LAYERS_MAX};
use crate::compaction::{Merge, Work};
use crate::error::StoreError;
use crate::keys::Keys;
use crate::pages::stub::is_downloading;
use crate::pages::{Layers, PageFile};
use crate::segment::NewFiles;
use crate::store::Store;

/// Delta layers of similar size that are merged together at least.
const RUN: usize = 4;

impl Store {
    /// One step of the merge under way, or the choice of the next.
    pub(super) fn merge(&self, work: &mut Work) -> Result<bool, StoreError> {
        work.merge_steps += 1;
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
            Err(StepError::Input(error @ StoreError::Disk(_))) => {
                self.abandon(work, job)?;
                return Err(error);
            }
            // The file remembers what it is; the segment is merged again when it has been mended.
            Err(StepError::Input(_)) => self.abandon(work, job)?,
        }
        Ok(true)
    }

    fn begin_merge(&self, work: &mut Work) -> Result<bool, StoreError> {
        if self.merge_repair(work)? {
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
            let (all, files) = (&files, &files[unsettled_delta_layers(&files, low_water)..]);
            let deletes = files.iter().map(|file| file.meta.deletes as usize).sum();
            let estimate = || estimates::by_merge(Layers::of(files), low_water);
            let what = self.choose_merge(files, || work.freed_by_merge.get(all, deletes, estimate));
            let what = what.or_else(|| work.fold_due(files, low_water));
            let Some(what) = what.filter(|_| !damaged) else { continue };
            let sources = Sources { files: files.to_vec(), what };
            if !self.has_space_beside(self.merge_reserve(), segment, sources.stored())? {
                continue;
            }
            work.turn = at + 1;
            let low_water = low_water.min(sources.range().1);
            let piece = self.piece(files);
            // What cannot be read remembers that, and is mended first.
            work.merge = MergeJob::new(Arc::clone(segment), sources, low_water, piece, None).ok();
            return Ok(work.merge.is_some() || segment.read().is_damaged());
        }
        Ok(false)
    }

    /// The next mend whose merge may begin. Those are thrown away whose segment has other damage by now: that
    /// is mended anew.
    fn next_repair(&self, work: &mut Work) -> Option<PendingRepair> {
        while let Some(repair) = work.repairs.pop_front() {
            let (places, _) = find_damage(&repair.segment.read().files);
            if places == repair.patch.places && !places.is_empty() {
                return Some(repair);
            }
            work.discard(&repair.segment, repair.patch);
        }
        None
    }

    /// Begins the merge of a mend; false when none waits, or there is no room for it.
    fn merge_repair(&self, work: &mut Work) -> Result<bool, StoreError> {
        let Some(repair) = self.next_repair(work) else { return Ok(false) };
        let segment = Arc::clone(&repair.segment);
        let (files, low_water) = {
            let index = segment.read();
            (index.files.to_vec(), index.state.low_water)
        };
        let needed: u64 = files.iter().map(|file| file.meta.stored).sum();
        if !self.has_space(&segment, needed)? {
            work.repairs.push_back(repair);
            return Ok(false);
        }
        let (piece, all) = (self.piece(&files), 0..Layers::of(&files).base.len());
        let sources = Sources { files, what: Merge::Base(all) };
        let low_water = low_water.min(sources.range().1);
        let patch = Some(repair.patch);
        match MergeJob::new(Arc::clone(&segment), sources, low_water, piece, patch) {
            Ok(job) => work.merge = Some(job),
            Err(patch) => patch.into_iter().for_each(|patch| work.discard(&segment, patch)),
        }
        Ok(true)
    }

    fn choose_merge(
        &self,
        files: &[Arc<PageFile>],
        frees: impl FnOnce() -> Vec<u64>,
    ) -> Option<Merge> {
        let layers = Layers::of(files);
        if is_downloading(files) {
            let local = layers.delta_layers.iter().take_while(|file| file.as_remote().is_none());
            return merge_above(&layers.delta_layers[..local.count()]);
        }
        let metas = |files: &[Arc<PageFile>]| files.iter().map(|f| f.meta).collect::<Vec<_>>();
        let frees = frees();
        let (delta_layers, base) = (metas(layers.delta_layers), metas(layers.base));
        let oldest = layers.delta_layers.last();
        let blocking = oldest.into_iter().flat_map(|oldest| layers.behind(oldest));
        let chosen =
            policy::merge(&delta_layers, &base, &frees, self.options.base_bytes_min, blocking);
        chosen.or_else(|| self.keys.merge_to_encrypt(files))
    }

    /// Bytes of one of a segment's base files.
    fn piece(&self, files: &[Arc<PageFile>]) -> u64 {
        let bytes = |files: &[Arc<PageFile>]| files.iter().map(|file| file.meta.bytes).sum::<u64>();
        let Layers { delta_layers, base } = Layers::of(files);
        // In a load, the delta layers are most of the base to come.
        policy::piece(bytes(base).max(bytes(delta_layers) / 2), self.options.base_bytes_min)
    }

    fn end_merge(&self, work: &mut Work, job: MergeJob) -> Result<(), StoreError> {
        let segment = Arc::clone(&job.segment);
        self.note_refused(segment.id, &job.refused);
        let Merged { sources, outputs, horizon, patch } = job.finish();
        let is_repair = patch.is_some();
        patch.into_iter().for_each(|patch| work.discard(&segment, patch));
        let (files, flushed) = {
            let index = segment.read();
            (Arc::clone(&index.files), index.flushed)
        };
        let bytes: u64 = outputs.iter().map(|file| file.meta.stored).sum();
        let all = merged(&files, &sources, &outputs);
        drop((files, sources));
        self.commit(work, &segment, NewFiles { files: all, flushed, horizon }, outputs)?;
        self.counters.mends.fetch_add(u64::from(is_repair), Ordering::Relaxed);
        self.counters.merges.fetch_add(1, Ordering::Relaxed);
        self.counters.merged_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Keys {
    /// A merge that gets an encrypted store closer to having no unencrypted file.
    fn merge_to_encrypt(&self, files: &[Arc<PageFile>]) -> Option<Merge> {
        let is_plain = |file: &Arc<PageFile>| self.encrypts() && file.meta.key.is_none();
        let Layers { delta_layers, base } = Layers::of(files);
        let first = |files: &[Arc<PageFile>]| files.iter().position(is_plain).map(|at| at..at + 1);
        first(base).map(Merge::Base).or_else(|| first(delta_layers).map(Merge::DeltaLayers))
    }
}

/// What to merge while the base must be left alone: the newest delta layers of similar size.
fn merge_above(delta_layers: &[Arc<PageFile>]) -> Option<Merge> {
    let mut sum = 0;
    let is_similar = |file: &&Arc<PageFile>| {
        let is_similar = sum == 0 || file.meta.bytes <= sum * 2;
        sum += file.meta.bytes;
        is_similar
    };
    match delta_layers.iter().take_while(is_similar).count() {
        count @ RUN.. => Some(Merge::DeltaLayers(0..count)),
        _ => (delta_layers.len() > DELTA_LAYERS_MAX).then_some(Merge::DeltaLayers(0..RUN)),
    }
}

/// The files after a merge: its outputs in the place of what they replace, without the oldest delta layers
/// that the base has taken in. Flushes may have come meanwhile, on top.
fn merged(
    files: &[Arc<PageFile>],
    sources: &Sources,
    outputs: &[Arc<PageFile>],
) -> Vec<Arc<PageFile>> {
    let replaced = |file: &Arc<PageFile>| sources.replaced().iter().any(|r| Arc::ptr_eq(r, file));
    let is_base = matches!(sources.what, Merge::Base(_));
    let Layers { delta_layers, base } = Layers::of(files);
    let place = |layer: &[Arc<PageFile>], mine: bool| {
        let mut kept: Vec<_> = layer.iter().filter(|file| !replaced(file)).cloned().collect();
        if mine {
            // Delta layers are newest first, the base is in the order of keys.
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
    let (mut delta_layers, base) = (place(delta_layers, !is_base), place(base, is_base));
    let below = Layers { delta_layers: &[], base: &base };
    let is_taken_in =
        |delta_layer: &mut _| !base.is_empty() && below.behind(delta_layer).next().is_none();
    while delta_layers.pop_if(is_taken_in).is_some() {}
    delta_layers.extend(base);
    delta_layers
}

/// How many of the newest delta layers a merge leaves alone, as if they had been flushed after it began.
fn unsettled_delta_layers(files: &[Arc<PageFile>], low_water: Lsn) -> usize {
    let Layers { delta_layers, base } = Layers::of(files);
    let metas = |files: &[Arc<PageFile>]| files.iter().map(|f| f.meta).collect::<Vec<_>>();
    policy::unsettled(&metas(delta_layers), &metas(base), low_water)
}
