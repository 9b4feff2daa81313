//! Each segment's `work` lock and the state behind it: the merge in progress, a pending repair, and files that await
//! removal. A lock belongs to the segment's name, so it also orders a drop and what follows under that name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};

use types::{Lsn, SegmentId};

use super::estimates::Estimates;
use super::merge::MergeJob;
use super::patch::Patch;
use super::policy::Merge;
use crate::pages::file::distinct;
use crate::pages::{Layers, PageFile};
use crate::sync::lock;

/// What a segment's background work remembers between units.
#[derive(Default)]
pub(crate) struct Work {
    pub(crate) merge: Option<Box<MergeJob>>,
    /// How far delta layers had piled up at that merge's last step.
    pub(crate) pile: f64,
    /// A mend whose pages are here and whose merge has not begun.
    pub(crate) repair: Option<Patch>,
    /// Files no manifest names, to be removed once nobody reads them.
    pub(crate) obsolete_files: Vec<Arc<PageFile>>,
    /// Delta layers that are mostly long chains above the low-water mark, to be folded once it has passed them.
    /// After a restart they wait for an ordinary merge.
    pub(crate) unfolded: Vec<Weak<PageFile>>,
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

    /// Whether a mend is under way.
    pub(crate) fn is_repairing(&self) -> bool {
        self.repair.is_some() || self.merge.as_ref().is_some_and(|job| job.is_repair())
    }

    /// Has these files removed once nobody reads them.
    pub(crate) fn remove_later(&mut self, files: &[Arc<PageFile>]) {
        self.obsolete_files.extend(distinct(files).cloned());
    }

    /// The same for a patch's file.
    pub(crate) fn discard(&mut self, patch: Patch) {
        self.obsolete_files.extend(patch.file);
    }

    /// Whether nothing would be lost with it.
    fn is_empty(&self) -> bool {
        self.merge.is_none()
            && self.repair.is_none()
            && self.obsolete_files.is_empty()
            && self.unfolded.iter().all(|file| file.strong_count() == 0)
            && !(self.freed_by_flush.is_reusable() || self.freed_by_merge.is_reusable())
    }
}

/// What segments have under way, as of when each one's lock was last released.
#[derive(Clone, Default)]
pub(crate) struct UnderWay {
    /// Segments with a merge or a repair, and the pile of each one's merge.
    pub(crate) merging: BTreeMap<SegmentId, f64>,
    pub(crate) repairing: BTreeSet<SegmentId>,
    /// Segments with obsolete files.
    pub(crate) removing: BTreeSet<SegmentId>,
}

#[derive(Default)]
struct Locks {
    /// The work of segments whose lock is free, unless it is empty.
    parked: BTreeMap<SegmentId, Work>,
    held: BTreeSet<SegmentId>,
    /// One entry for each thread that waits.
    awaited: Vec<SegmentId>,
    under_way: UnderWay,
}

/// The locks of all segments.
#[derive(Default)]
pub(crate) struct WorkLocks {
    locks: Mutex<Locks>,
    released: Condvar,
}

/// The right to change one segment's files.
pub(crate) struct WorkGuard<'a> {
    all: &'a WorkLocks,
    id: SegmentId,
    work: Work,
}

impl WorkLocks {
    pub(crate) fn lock(&self, id: SegmentId) -> WorkGuard<'_> {
        let mut locks = lock(&self.locks);
        locks.awaited.push(id);
        while locks.held.contains(&id) {
            locks = self.released.wait(locks).unwrap_or_else(PoisonError::into_inner);
        }
        let own = locks.awaited.iter().position(|awaited| *awaited == id);
        locks.awaited.swap_remove(own.expect("added above"));
        self.guard(&mut locks, id)
    }

    /// `None` if the lock is held or awaited: background work, which never pauses, lets others go first.
    pub(crate) fn try_lock(&self, id: SegmentId) -> Option<WorkGuard<'_>> {
        let mut locks = lock(&self.locks);
        let is_free = !locks.held.contains(&id) && !locks.awaited.contains(&id);
        is_free.then(|| self.guard(&mut locks, id))
    }

    fn guard(&self, locks: &mut Locks, id: SegmentId) -> WorkGuard<'_> {
        locks.held.insert(id);
        WorkGuard { all: self, id, work: locks.parked.remove(&id).unwrap_or_default() }
    }

    pub(crate) fn under_way(&self) -> UnderWay {
        lock(&self.locks).under_way.clone()
    }
}

impl Drop for WorkGuard<'_> {
    fn drop(&mut self) {
        let (id, work) = (self.id, std::mem::take(&mut self.work));
        let mut locks = lock(&self.all.locks);
        let UnderWay { merging, repairing, removing } = &mut locks.under_way;
        merging.remove(&id);
        let pile = work.merge.as_ref().map(|_| work.pile).or(work.repair.as_ref().map(|_| 0.0));
        merging.extend(pile.map(|pile| (id, pile)));
        for (set, is_member) in
            [(repairing, work.is_repairing()), (removing, !work.obsolete_files.is_empty())]
        {
            if is_member {
                set.insert(id)
            } else {
                set.remove(&id)
            };
        }
        // A pile's count of steps must outlast the gap between two merges.
        if !work.is_empty() || work.merge_steps > 0 {
            locks.parked.insert(id, work);
        }
        locks.held.remove(&id);
        if !locks.awaited.is_empty() {
            self.all.released.notify_all();
        }
    }
}

impl Deref for WorkGuard<'_> {
    type Target = Work;

    fn deref(&self) -> &Work {
        &self.work
    }
}

impl DerefMut for WorkGuard<'_> {
    fn deref_mut(&mut self) -> &mut Work {
        &mut self.work
    }
}
