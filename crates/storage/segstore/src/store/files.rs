//! Creating page files, checking that there is space for them, and abandoning unfinished ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::DiskError;
use types::Lsn;

use super::state::Store;
use crate::compaction::Work;
use crate::compaction::merge::MergeJob;
use crate::error::StoreError;
use crate::pages::PageWriter;
use crate::pages::block::Binding;
use crate::segment::Segment;

impl Store {
    pub(crate) fn writer(
        &self,
        segment: &Segment,
        range: (Lsn, Lsn),
    ) -> Result<PageWriter, StoreError> {
        self.create_file(segment, range).map_err(|error| self.unless_full(&error))
    }

    pub(crate) fn create_file(
        &self,
        segment: &Segment,
        range: (Lsn, Lsn),
    ) -> Result<PageWriter, DiskError> {
        let number = segment.next_file();
        let salt = self.identity.incarnation.0;
        // Spread over all bits, so that similar incarnations do not meet. An odd factor keeps them distinct.
        let count = self.births.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let binding =
            Binding { segment: segment.id, birth: count ^ salt as u64 ^ (salt >> 64) as u64 };
        let bytes = self.options.block_bytes;
        let disk = (Arc::clone(&self.descriptors), Arc::clone(&self.throttle));
        PageWriter::create(disk, &segment.dir, number, self.keys.new_format(binding)?, range, bytes)
    }

    /// Ends a file that could not be written: of a full disk nothing is left but the error.
    pub(crate) fn give_up(&self, writer: PageWriter, error: &DiskError) -> StoreError {
        match writer.abandon() {
            Ok(()) => self.unless_full(error),
            Err(error) => self.fatal(&error),
        }
    }

    pub(crate) fn abandon(&self, work: &mut Work, job: MergeJob) -> Result<(), StoreError> {
        self.ledger().merging.push(job.segment.id);
        let (files, patch) = job.abandon().map_err(|error| self.fatal(&error))?;
        work.remove_later(&files);
        patch.into_iter().for_each(|patch| work.discard(patch));
        Ok(())
    }

    /// Ends the merge that is under way, if there is one.
    pub(crate) fn abandon_merge(&self, work: &mut Work) -> Result<(), StoreError> {
        work.merge.take().map_or(Ok(()), |job| self.abandon(work, *job))
    }

    /// Whether there is room for so many bytes of page files that can wait: a copy's, or a repair's.
    pub(crate) fn has_space(&self, segment: &Segment, needed: u64) -> Result<bool, StoreError> {
        self.has_space_beside(self.options.reserve_bytes, segment, needed)
    }

    pub(crate) fn has_space_beside(
        &self,
        reserve: u64,
        segment: &Segment,
        needed: u64,
    ) -> Result<bool, StoreError> {
        let kept = reserve + self.claims.bytes();
        Ok(self.disk.free_bytes(&segment.dir)? >= needed.saturating_add(kept))
    }
}
