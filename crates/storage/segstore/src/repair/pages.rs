//! Repairing a segment's damaged blocks while it stays in service: peers supply the pages that were there,
//! and a merge of all files writes them in place of what cannot be read.
//!
//! The pages are as of one read point, the end of what is flushed. That point is durable, so every peer that
//! is complete up to it supplies the same pages. Versions between the low-water mark and that read point are
//! lost with the damaged blocks (S13); other members still serve them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use types::{Epoch, Lsn, PageKey, SegmentId, Span};

use crate::background::backlog::pile;
use crate::compaction::patch::{Patch, Places, find_damage};
use crate::error::{StoreError, not_downloaded};
use crate::pages::PageWriter;
use crate::pages::stub::is_downloading;
use crate::pages::version::{Version, What};
use crate::segment::Segment;
use crate::store::Store;

/// Pages wanted from peers: scan [`Mend::want`] at [`Mend::read_point`] and hand the answer to
/// [`Mend::supply`] until nothing is wanted, then [`Store::finish_mend`].
pub struct Mend {
    segment: Arc<Segment>,
    places: Places,
    holes: Vec<Range<PageKey>>,
    read_point: Lsn,
    /// What is still to come.
    wanted: VecDeque<Range<PageKey>>,
    writer: Option<PageWriter>,
}

impl Mend {
    /// The segment.
    #[must_use]
    pub fn segment(&self) -> SegmentId {
        self.segment.id
    }

    /// Read point of the pages wanted; the peer must be complete to there.
    #[must_use]
    pub fn read_point(&self) -> Lsn {
        self.read_point
    }

    /// The keys whose pages are wanted next; `None` when all are here.
    #[must_use]
    pub fn want(&self) -> Option<Range<PageKey>> {
        self.wanted.front().cloned()
    }

    /// Takes the pages that exist in what was last wanted, in key order, up to `next` (`None`: to its
    /// end).
    ///
    /// # Errors
    /// When that is not what was asked for, or cannot be written: the mend is over then.
    pub fn supply(
        &mut self,
        pages: Vec<(PageKey, Lsn, Bytes)>,
        next: Option<PageKey>,
    ) -> Result<(), StoreError> {
        let (Some(range), Some(writer)) = (self.wanted.pop_front(), self.writer.as_mut()) else {
            return Err(StoreError::Invalid("no page repair is in progress".to_owned()));
        };
        let upto = next.unwrap_or(range.end);
        let mut from = range.start;
        if upto <= from || upto > range.end {
            return Err(StoreError::Invalid(format!("pages starting at {from} end at {upto}")));
        }
        for (key, version, bytes) in pages {
            if key < from || key >= upto || version > self.read_point || version == Lsn::ZERO {
                return Err(StoreError::Invalid(format!("unexpected page {key} at {version}")));
            }
            from = crate::pages::bad::after(&key);
            // It stands after whatever the last record did.
            let span = Span { start: version, end: version };
            let what = What::Image(bytes);
            writer.push(&key, &Version { span, number: u32::MAX, epoch: Epoch(0), what })?;
        }
        if upto < range.end {
            self.wanted.push_front(upto..range.end);
        }
        Ok(())
    }
}

impl Store {
    /// Begins to mend a segment that has damaged blocks, with pages from its peers; `None` when there
    /// is nothing to do, or a mend is under way.
    ///
    /// # Errors
    /// No such segment, or poisoned.
    pub fn begin_mend(&self, segment: SegmentId) -> Result<Option<Mend>, StoreError> {
        self.check()?;
        self.plan_repair(segment)
    }

    /// Has background work put the pages in place. If more was found damaged meanwhile, nothing comes
    /// of it, and the segment is to be mended again.
    ///
    /// # Errors
    /// When pages are still wanted, or poisoned.
    pub fn finish_mend(&self, mend: Mend) -> Result<(), StoreError> {
        self.check()?;
        self.end_repair(mend)
    }

    /// Gives a mend up.
    ///
    /// # Errors
    /// Poisoned.
    pub fn abandon_mend(&self, mend: Mend) -> Result<(), StoreError> {
        self.check()?;
        self.drop_repair(mend)
    }

    pub(crate) fn plan_repair(&self, id: SegmentId) -> Result<Option<Mend>, StoreError> {
        let mut work = self.work(id);
        let segment = self.segment(id)?;
        if work.is_repairing() {
            return Ok(None);
        }
        let to_repair = {
            let index = segment.read();
            let damaged = index.files.iter().any(|file| file.damage().is_some());
            // A mend merges all files, so all must be here.
            if damaged && is_downloading(&index.files) {
                return Err(not_downloaded());
            }
            damaged && index.lost.is_none() && !index.is_replaced()
        };
        if !to_repair {
            return Ok(None);
        }
        self.abandon_merge(&mut work)?;
        // So that the read point is no older than what peers still answer for. A damaged segment is not
        // merged: attempt after attempt would only leave files.
        if pile(&segment) == 0.0 {
            self.flush(&mut work, &segment, Lsn::MAX)?;
        }
        let (files, read_point) = {
            let index = segment.read();
            (Arc::clone(&index.files), index.flushed)
        };
        let (places, holes) = find_damage(&files);
        let writer = self.writer(&segment, (Lsn::ZERO, read_point))?;
        let wanted = holes.iter().cloned().collect();
        Ok(Some(Mend { segment, places, holes, read_point, wanted, writer: Some(writer) }))
    }

    pub(crate) fn end_repair(&self, mend: Mend) -> Result<(), StoreError> {
        let Mend { segment, places, holes, read_point, wanted, writer } = mend;
        if let Some(range) = wanted.front() {
            let from = range.start;
            return Err(StoreError::Invalid(format!("pages starting at {from} were not received")));
        }
        let mut work = self.work(segment.id);
        let file = match writer {
            // Of a segment that was dropped meanwhile, even the directory may be gone.
            Some(writer) if self.still_held(&segment).is_ok() => {
                writer.finish().map_err(|error| self.unless_full(&error))?.map(Arc::new)
            }
            _ => return Ok(()),
        };
        let patch = Patch { places, holes, read_point, file };
        work.repair.replace(patch).into_iter().for_each(|earlier| work.discard(earlier));
        Ok(())
    }

    pub(crate) fn drop_repair(&self, mend: Mend) -> Result<(), StoreError> {
        // Held to the end: another segment of its name would give its files the same names.
        let _work = self.work(mend.segment.id);
        match mend.writer {
            Some(writer) if self.still_held(&mend.segment).is_ok() => {
                writer.abandon().map_err(|error| self.fatal(&error))
            }
            _ => Ok(()),
        }
    }
}
