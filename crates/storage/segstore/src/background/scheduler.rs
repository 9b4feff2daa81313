//! Chooses the next unit of background work: remove a file, recycle the log, flush or merge.
//!
//! One unit runs at a time (the `work` lock), so file sets change in one place. Every failed write
//! stops the store; a damaged input stops only the work on its segment.

use std::sync::Arc;

use super::backlog::{merge_steps_owed, pile, unflushed};
use crate::compaction::Work;
use crate::compaction::estimates;
use crate::compaction::policy::{self, Unflushed};
use crate::error::StoreError;
use crate::pages::PageFile;
use crate::segment::Segment;
use crate::store::Store;
use crate::sync::lock;

impl Store {
    /// Does one unit of background work (flush, recycle, merge, remove) and says whether there may
    /// be more. For a low-priority thread, while appends and reads go on.
    ///
    /// # Errors
    /// Poisoned.
    pub fn background(&self) -> Result<bool, StoreError> {
        self.check()?;
        self.work_unit(&mut self.work())
    }

    pub(crate) fn work_unit(&self, work: &mut Work) -> Result<bool, StoreError> {
        if self.remove_obsolete_file(work)? || self.recycle_log()? || self.maintain_reserve()? {
            return Ok(true);
        }
        let segments = self.all_segments();
        let size =
            |segment| unflushed(segment, estimates::by_flush(segment, &mut work.freed_by_flush));
        let sizes: Vec<Unflushed> = segments.iter().map(Arc::as_ref).map(size).collect();
        let pressure = self.pressure(&segments);
        let pressed = pressure.flush();
        let chosen = pressed.or_else(|| policy::flush(&sizes, &self.options));
        let chosen = chosen.and_then(|at| segments.get(at));
        let owed = chosen.map_or(0, |segment| merge_steps_owed(pile(segment), &pressure));
        // A pile that cannot be merged is no reason to slow writers down.
        self.throttle.set_pile(work.merge.as_ref().map_or(0.0, |job| pile(&job.segment)));
        let is_late = policy::backlog_bytes(&sizes) > self.options.flush_total_bytes;
        self.throttle.set_urgent(
            owed > 0
                || self.throttle.pile() > 0.0
                || is_late
                || pressed.is_some()
                || self.is_low_on_space()
                || work.has_repairs(),
        );
        if let Some(segment) = chosen {
            // What is not flushed yet costs memory, and is bounded by `is_behind`; files cost every read.
            if work.merge_steps < owed && self.merge(work)? {
                return Ok(true);
            }
            let freed = if self.is_log_overlong() { self.retire(work) } else { Ok(false) };
            let done = match freed {
                Ok(false) => self.flush(work, segment).map(|_| true),
                done => done,
            };
            return self.or_free_space(work, done);
        }
        let freed = match self.retire_damaged(work) {
            Ok(false) => self.retire(work),
            done => done,
        };
        Ok(self.or_free_space(work, freed)? || self.merge(work)?)
    }

    /// What was done; where there was no room for it, something is freed instead.
    fn or_free_space(
        &self,
        work: &mut Work,
        done: Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        match done {
            Err(full) if full.is_full() => {
                let news = self.note_low_on_space();
                let freed = match self.free_space(work) {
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
        let unflushed = self.options.backlog_bytes_max();
        let oldest = lock(&self.log).oldest_needed();
        self.lives.bytes_from(oldest) > self.log_retained().saturating_add(unflushed)
    }

    /// Frees what can be freed without writing page files: what the merge under way has written so far, which a
    /// flush that is due would keep from ever going on, and log files that nobody needs.
    fn free_space(&self, work: &mut Work) -> Result<bool, StoreError> {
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

    fn remove_obsolete_file(&self, work: &mut Work) -> Result<bool, StoreError> {
        let unused = |(_, file): &(Arc<Segment>, Arc<PageFile>)| !file.is_in_use();
        let Some(at) = work.obsolete_files.iter().position(unused) else { return Ok(false) };
        let (segment, file) = work.obsolete_files.swap_remove(at);
        env::recipes::remove_all(&*self.disk, &segment.dir, &[file.name()])
            .map_err(|error| self.fatal(&error))?;
        Ok(true)
    }
}
