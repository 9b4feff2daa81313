//! Chooses the next unit of background work: remove a file, recycle the log, flush or merge.
//!
//! Several threads may call it. Each segment has one unit at a time (its `work` lock), and a thread passes over what
//! another is doing (S37). Every failed write stops the store; a damaged input stops only the work on its segment.

use std::sync::Arc;

use types::SegmentId;

use super::backlog::{merge_steps_owed, pile};
use super::merge::Progress;
use crate::compaction::ledger::{Ledger, Queue};
use crate::compaction::work::{UnderWay, WorkGuard};
use crate::compaction::{Work, estimates};
use crate::error::StoreError;
use crate::segment::Segment;
use crate::store::Store;
use crate::sync::{lock, try_lock};

/// Files that one unit removes, with one sync of their directory.
const REMOVED_AT_ONCE: usize = 8;

impl Store {
    /// Does one unit of background work (flush, recycle, merge, remove) and says whether there may
    /// be more. For low-priority threads, while appends and reads go on.
    ///
    /// # Errors
    /// Poisoned.
    pub fn background(&self) -> Result<bool, StoreError> {
        self.check()?;
        let under_way = self.work_locks.under_way();
        if self.remove_obsolete_files(&under_way)? || self.maintain_log_files()? {
            return Ok(true);
        }
        let flushed = self.flush_due(&under_way);
        if self.or_free_space(flushed)? {
            return Ok(true);
        }
        let freed = self.free_log();
        if self.or_free_space(freed)? {
            return Ok(true);
        }
        // Merges that have begun go first, so there are no more of them than threads, beside those that flushes wait for.
        for (mut work, segment) in under_way.merging.keys().filter_map(|id| self.try_work(*id)) {
            if self.merge(&mut work, &segment)? == Progress::Made {
                return Ok(true);
            }
        }
        self.first_of(|ledger| &mut ledger.merging, |work, segment| self.merge(work, segment))
    }

    /// A segment that is held, and that no other thread works on.
    fn try_work(&self, id: SegmentId) -> Option<(WorkGuard<'_>, Arc<Segment>)> {
        let work = self.work_locks.try_lock(id)?;
        Some((work, self.segment(id).ok()?))
    }

    /// Takes segments from a queue until `unit` has worked on one. Those stay in it that may have more to do.
    fn first_of(
        &self,
        queue: fn(&mut Ledger) -> &mut Queue,
        unit: impl Fn(&mut Work, &Arc<Segment>) -> Result<Progress, StoreError>,
    ) -> Result<bool, StoreError> {
        let turns = queue(&mut self.ledger()).len();
        for _ in 0..turns {
            let Some(id) = queue(&mut self.ledger()).pop() else { break };
            let progress = match self.try_work(id) {
                Some((mut work, segment)) => unit(&mut work, &segment),
                None if self.segment(id).is_ok() => Ok(Progress::Later),
                None => Ok(Progress::Idle),
            };
            if !matches!(progress, Ok(Progress::Idle)) {
                queue(&mut self.ledger()).push(id);
            }
            if progress? == Progress::Made {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A flush that is due, or what has to come before it.
    fn flush_due(&self, under_way: &UnderWay) -> Result<bool, StoreError> {
        let pressure = self.pressure();
        let (candidates, backlog) = {
            let ledger = self.ledger();
            (ledger.to_flush(&pressure, &self.options), ledger.backlog.sum)
        };
        // A pile that cannot be merged is no reason to slow writers down.
        self.throttle.set_pile(under_way.merging.values().copied().fold(0.0, f64::max));
        self.throttle.set_urgent(
            self.throttle.pile() > 0.0
                || backlog > self.options.flush_total_bytes
                || pressure.forces_flush()
                || self.is_low_on_space()
                || !under_way.repairing.is_empty(),
        );
        if !candidates.is_empty() && self.is_log_overlong() && self.free_log()? {
            return Ok(true);
        }
        for (mut work, segment) in candidates.into_iter().filter_map(|id| self.try_work(id)) {
            // What is not flushed yet costs memory, and is bounded by `is_behind`; files cost every read.
            if work.merge_steps < merge_steps_owed(pile(&segment), &pressure) {
                self.throttle.set_urgent(true);
                if self.merge(&mut work, &segment)? == Progress::Made {
                    return Ok(true);
                }
            }
            if self.flush_settled(&mut work, &segment, pressure.is_short())? {
                return Ok(true);
            }
        }
        self.first_of(
            |ledger| &mut ledger.deleting,
            |work, segment| self.flush_deletions(work, segment),
        )
    }

    /// Flushes a segment if its deletions free enough (S17).
    fn flush_deletions(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
    ) -> Result<Progress, StoreError> {
        let frees = estimates::by_flush(segment, &mut work.freed_by_flush);
        let frees_enough =
            self.ledger().get(segment.id).is_some_and(|row| row.unflushed.frees_enough(frees));
        if frees_enough && self.flush_settled(work, segment, false)? {
            return Ok(Progress::Made);
        }
        Ok(if work.freed_by_flush.was_reused() { Progress::Later } else { Progress::Idle })
    }

    fn maintain_log_files(&self) -> Result<bool, StoreError> {
        let Some(_alone) = try_lock(&self.log_files) else { return Ok(false) };
        Ok(self.recycle_log()? || self.maintain_reserve()?)
    }

    fn free_log(&self) -> Result<bool, StoreError> {
        let Some(_alone) = try_lock(&self.retiring) else { return Ok(false) };
        match self.retire_damaged() {
            Ok(false) => self.retire(),
            Err(full) if full.is_full() => self.retire()?.then_some(true).ok_or(full),
            done => done,
        }
    }

    /// What was done; where there was no room for it, something is freed instead.
    fn or_free_space(&self, done: Result<bool, StoreError>) -> Result<bool, StoreError> {
        match done {
            Err(full) if full.is_full() => {
                let news = self.note_low_on_space();
                let freed = match self.free_space() {
                    Err(full) if full.is_full() => false,
                    freed => freed?,
                };
                let _alone = lock(&self.log_files);
                (freed || news || self.release_reserve()?).then_some(true).ok_or(full)
            }
            done => done,
        }
    }

    /// Whether flushes have been due for so long that most of the log is flushed, and waits to be let go of.
    fn is_log_overlong(&self) -> bool {
        let unflushed = self.options.backlog_bytes_max();
        let oldest = lock(&self.log).oldest_needed();
        self.lives.bytes_from(oldest) > self.log_retained().saturating_add(unflushed)
    }

    /// Frees what can be freed without writing page files: what a merge under way has written so far, which a
    /// flush that is due would keep from ever going on, and log files that nobody needs.
    fn free_space(&self) -> Result<bool, StoreError> {
        for id in self.work_locks.under_way().merging.into_keys() {
            let mut work = self.work(id);
            if work.merge.is_some() {
                return self.abandon_merge(&mut work).map(|()| true);
            }
        }
        self.free_log()
    }

    /// Removes those of one segment's obsolete files that nobody reads.
    fn remove_obsolete_files(&self, under_way: &UnderWay) -> Result<bool, StoreError> {
        for (mut work, segment) in under_way.removing.iter().filter_map(|id| self.try_work(*id)) {
            let unused = work.obsolete_files.extract_if(.., |file| !file.is_in_use());
            let names: Vec<String> = unused.take(REMOVED_AT_ONCE).map(|file| file.name()).collect();
            if !names.is_empty() {
                env::recipes::remove_all(&*self.disk, &segment.dir, &names)
                    .map_err(|error| self.fatal(&error))?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
