//! Creating a seeded segment: empty, with hard links to another volume's page files, or with a stub.
//!
//! Rule S22: the segment is first added blank. One replacement of its manifest then names the files and makes it full,
//! so a crash leaves it blank or complete. Files that no manifest names are removed when the store opens.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use env::recipes;
use types::{Epoch, Lsn, PageKey, SegmentId, Span};
use wire::SegmentSpec;

use crate::compaction::Work;
use crate::entry::SegmentState;
use crate::error::StoreError;
use crate::pages::file::distinct;
use crate::pages::meta::file_name;
use crate::pages::stub::{IMAGE_RECORD, is_downloading};
use crate::pages::{FileMeta, PageFile};
use crate::segment::{NewFiles, Segment};
use crate::store::Store;

/// While this lives, no part of a segment that ends above the limit is flushed.
pub struct FlushLimit {
    segment: Arc<Segment>,
    limit: Lsn,
}

impl Drop for FlushLimit {
    fn drop(&mut self) {
        let limits = &mut self.segment.write().flush_limits;
        if let Some(at) = limits.iter().position(|limit| *limit == self.limit) {
            limits.swap_remove(at);
        }
    }
}

/// Where a volume is cloned.
#[derive(Clone, Copy, Debug)]
pub struct ClonePoint {
    /// The clone's last record, which is durable in the source.
    pub at: Span,
    /// The epoch under whose history it is known to be durable.
    pub epoch: Epoch,
    /// Covers every record up to there.
    pub watermark: u64,
}

/// A segment that was seeded.
#[derive(Clone, Debug)]
pub struct Seeded {
    /// Its state: full, and without any epoch.
    pub state: SegmentState,
    /// End of its last part.
    pub flushed: Lsn,
}

/// Where a segment's pages are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileSharing {
    /// Bytes of page files that another volume has, too.
    pub shared_bytes: u64,
    /// Bytes of its other page files.
    pub private_bytes: u64,
}

impl Store {
    /// Keeps later flushes of a segment at or below `limit`. One that is under way goes on.
    ///
    /// # Errors
    /// No such segment.
    pub fn limit_flushes(&self, id: SegmentId, limit: Lsn) -> Result<FlushLimit, StoreError> {
        let segment = self.segment(id)?;
        segment.write().flush_limits.push(limit);
        Ok(FlushLimit { segment, limit })
    }

    /// Flushes the source up to the clone's point, and creates a segment that shares all its page files. `source`
    /// limits flushes to that point. The caller has checked that the source holds all its parts up to there, under a
    /// history of `point.epoch` or a later one.
    ///
    /// `None` while a lower limit, or a copy from a peer, keeps the source from being flushed: try again.
    ///
    /// # Errors
    /// When the source is damaged, not downloaded or flushed beyond the point, or the new segment is not blank.
    pub fn seed_clone(
        &self,
        spec: &SegmentSpec,
        source: &FlushLimit,
        point: ClonePoint,
    ) -> Result<Option<Seeded>, StoreError> {
        let (parent, end) = (&source.segment, point.at.end);
        let mut parent_work = self.work(parent.id);
        self.still_held(parent)?;
        let refusal = |why: String| {
            Err(StoreError::Invalid(format!("cannot clone segment {}: {why}", parent.id)))
        };
        if source.limit != end || parent.id == spec.segment || parent.id.group != spec.group() {
            return refusal("the request is inconsistent".to_owned());
        }
        // A quiet group may never have heard of this durable point.
        parent.write().advance_under(point.epoch, point.at, Lsn::ZERO, point.watermark);
        self.throttle.set_urgent(true);
        self.flush(&mut parent_work, parent, Lsn::MAX)?;
        let (files, flushed, horizon) = {
            let index = parent.read();
            if let Some(why) = index.damage() {
                return Err(StoreError::Damaged { what: format!("segment {}", parent.id), why });
            }
            if is_downloading(&index.files) {
                return refusal("it is still being downloaded from its backup".to_owned());
            }
            if index.flushed > end {
                return refusal(format!("its page files reach beyond LSN {end}"));
            }
            let is_held = index.is_replaced() || index.flush_limits.iter().any(|at| *at < end);
            if is_held || index.state.vdl.end < end || index.flush_point() > index.flushed {
                return Ok(None);
            }
            (Arc::clone(&index.files), index.flushed, index.horizon)
        };
        // Waiting here could meet a request the other way round.
        let Some(mut work) = self.work_locks.try_lock(spec.segment) else { return Ok(None) };
        let segment = self.blank(spec)?;
        let files = self.link_files(parent, &files, &segment)?;
        let change = NewFiles { files, flushed, horizon };
        self.complete(&mut work, &segment, change, point.at, point.watermark).map(Some)
    }

    /// Creates a segment without pages, of a volume whose last record is `at`.
    ///
    /// # Errors
    /// When the segment is not blank.
    pub fn seed_empty(
        &self,
        spec: &SegmentSpec,
        at: Span,
        watermark: u64,
    ) -> Result<Seeded, StoreError> {
        let mut work = self.work(spec.segment);
        let segment = self.blank(spec)?;
        let change = NewFiles { files: Vec::new(), flushed: Lsn::ZERO, horizon: Lsn::ZERO };
        self.complete(&mut work, &segment, change, at, watermark)
    }

    /// Creates a segment whose pages are in an object store: the first key of each range, and its object. They count
    /// as written by the record [`IMAGE_RECORD`].
    ///
    /// # Errors
    /// When the ranges do not ascend from the least key, or the segment is not blank.
    pub fn seed_image(
        &self,
        spec: &SegmentSpec,
        objects: &[(PageKey, Bytes)],
    ) -> Result<Seeded, StoreError> {
        let Some((first, _)) = objects.first() else {
            return self.seed_empty(spec, IMAGE_RECORD, 0);
        };
        if *first != PageKey::MIN || !objects.is_sorted_by(|(a, _), (b, _)| a < b) {
            let id = spec.segment;
            return Err(StoreError::Invalid(format!("the image of segment {id} is out of order")));
        }
        let mut work = self.work(spec.segment);
        let segment = self.blank(spec)?;
        let files = Vec::from_iter(self.write_stub(&segment, objects)?);
        let change = NewFiles { files, flushed: IMAGE_RECORD.end, horizon: Lsn::ZERO };
        self.complete(&mut work, &segment, change, IMAGE_RECORD, 0)
    }

    /// The segment, which is added if need be. One that may have promised anything is refused.
    pub(crate) fn blank(&self, spec: &SegmentSpec) -> Result<Arc<Segment>, StoreError> {
        self.check()?;
        let id = spec.segment;
        if self.segment(id).is_err() {
            let membership = spec.membership;
            self.add_segment(spec, &SegmentState { membership, ..SegmentState::default() })?;
        }
        let segment = self.segment(id)?;
        let is_blank = {
            let index = segment.read();
            let is_empty = index.flushed == Lsn::ZERO && index.bytes == 0 && !index.is_replaced();
            is_empty && !index.state.full && index.state.sealed == Epoch(0) && !index.is_damaged()
        };
        match is_blank {
            true => Ok(segment),
            false => Err(StoreError::Invalid(format!("segment {id} is already in use"))),
        }
    }

    /// Gives the parent's files durable names in the segment's directory.
    fn link_files(
        &self,
        parent: &Segment,
        files: &[Arc<PageFile>],
        segment: &Segment,
    ) -> Result<Vec<Arc<PageFile>>, StoreError> {
        let mut names = Vec::new();
        let link = |file: &Arc<PageFile>| -> Result<(u64, PageFile), StoreError> {
            let meta = FileMeta { number: segment.next_file(), ..file.meta };
            let name = file_name(meta.number);
            self.disk.link(&parent.dir.join(file.name()), &segment.dir.join(&name))?;
            names.push(name);
            Ok((
                file.meta.number,
                PageFile::open(&self.descriptors, &segment.dir, meta, &self.keys)?,
            ))
        };
        let linked: Result<BTreeMap<_, _>, _> = distinct(files).map(link).collect();
        let settled = match linked {
            Ok(_) => self.disk.sync_dir(&segment.dir),
            Err(_) => recipes::remove_all(&*self.disk, &segment.dir, &names),
        };
        settled.map_err(|error| self.fatal(&error))?;
        let linked = linked?;
        Ok(files
            .iter()
            .map(|file| Arc::new(linked[&file.meta.number].with_keys_of(&file.meta)))
            .collect())
    }

    /// Puts the files in place and makes the segment full, in one durable step.
    pub(crate) fn complete(
        &self,
        work: &mut Work,
        segment: &Arc<Segment>,
        change: NewFiles,
        vdl: Span,
        watermark: u64,
    ) -> Result<Seeded, StoreError> {
        let (blank, flushed) = (segment.read().state.clone(), change.flushed);
        let state = SegmentState { vdl, watermark, full: true, ..blank.clone() };
        let new = change.files.clone();
        segment.write().state = state.clone();
        if let Err(error) = self.commit(work, segment, change, new) {
            segment.write().state = blank;
            return Err(error);
        }
        segment.write().find_floor();
        Ok(Seeded { state, flushed })
    }

    /// How much of a segment's page files is shared with other volumes.
    ///
    /// # Errors
    /// No such segment.
    pub fn sharing(&self, id: SegmentId) -> Result<FileSharing, StoreError> {
        let segment = self.segment(id)?;
        let (files, mut sharing) = (Arc::clone(&segment.read().files), FileSharing::default());
        for file in distinct(&files) {
            match self.disk.link_count(&segment.dir.join(file.name())) {
                Ok(2..) => sharing.shared_bytes += file.meta.stored,
                _ => sharing.private_bytes += file.local_bytes(),
            }
        }
        Ok(sharing)
    }
}
