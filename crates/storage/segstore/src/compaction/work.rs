//! The state behind the `work` lock: the merge in progress, pending repairs, and files that await removal.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use types::{Lsn, SegmentId};

use super::estimates::Estimates;
use super::merge::MergeJob;
use super::patch::{Patch, PendingRepair};
use super::policy::Merge;
use crate::pages::{Layers, PageFile};
use crate::segment::Segment;

/// What background work remembers between units.
#[derive(Default)]
pub(crate) struct Work {
    pub(crate) merge: Option<MergeJob>,
    /// Mends whose pages are here and whose merge has not begun.
    pub(crate) repairs: VecDeque<PendingRepair>,
    /// Files no manifest names, to be removed once nobody reads them.
    pub(crate) obsolete_files: Vec<(Arc<Segment>, Arc<PageFile>)>,
    /// Delta layers that are mostly long chains above the low-water mark, to be folded once it has passed them.
    /// After a restart they wait for an ordinary merge.
    pub(crate) unfolded: Vec<Weak<PageFile>>,
    /// Where the last merge choice looked, so that segments take turns.
    pub(crate) turn: usize,
    /// Steps of merging since the last flush.
    pub(crate) merge_steps: usize,
    pub(crate) freed_by_flush: Estimates<u64>,
    pub(crate) freed_by_merge: Estimates<Vec<u64>>,
}

impl Work {
    /// The oldest delta layer that would shrink if it were written again now.
    pub(crate) fn fold_due(&self, files: &[Arc<PageFile>], low_water: Lsn) -> Option<Merge> {
        let is_unfolded = |file| self.unfolded.iter().any(|of| of.as_ptr() == Arc::as_ptr(file));
        let mut delta_layers = Layers::of(files).delta_layers.iter();
        let at = delta_layers.rposition(|file| file.meta.high <= low_water && is_unfolded(file))?;
        Some(Merge::DeltaLayers(at..at + 1))
    }

    pub(crate) fn has_repairs(&self) -> bool {
        !self.repairs.is_empty() || self.merge.as_ref().is_some_and(MergeJob::is_repair)
    }

    /// Whether a mend of this segment is under way.
    pub(crate) fn is_repairing(&self, id: SegmentId) -> bool {
        let merging = self.merge.as_ref().filter(|job| job.segment.id == id);
        merging.is_some_and(|job| job.is_repair())
            || self.repairs.iter().any(|repair| repair.segment.id == id)
    }

    /// Has a patch's file removed once nobody reads it.
    pub(crate) fn discard(&mut self, segment: &Arc<Segment>, patch: Patch) {
        self.obsolete_files.extend(patch.file.map(|file| (Arc::clone(segment), file)));
    }
}
