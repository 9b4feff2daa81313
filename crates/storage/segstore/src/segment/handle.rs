//! An open segment: its directory, index and manifest, and the one way in which its manifest changes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use env::{Disk, DiskError};
use types::{Lsn, SegmentId};

use super::changes::Changed;
use super::manifest::Manifest;
use crate::index::Index;
use crate::pages::file::distinct;
use crate::pages::{FileMeta, PageFile};
use crate::sync::lock;

/// One segment.
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    pub(crate) dir: PathBuf,
    index: RwLock<Index>,
    manifest: Mutex<Manifest>,
    /// False once the segment is dropped.
    has_directory: Mutex<bool>,
    changed: Arc<Changed>,
    /// Whether `changed` has it.
    is_listed: AtomicBool,
}

/// A new set of files for a segment.
pub(crate) struct NewFiles {
    /// Newest first.
    pub(crate) files: Vec<Arc<PageFile>>,
    /// What they cover.
    pub(crate) flushed: Lsn,
    /// Lowest read point that they can answer.
    pub(crate) horizon: Lsn,
}

/// Name of a segment's directory.
pub(crate) fn dir_name(segment: SegmentId) -> String {
    format!("{}-{}", segment.volume, segment.group)
}

/// The segment that a directory of this name belongs to.
pub(crate) fn from_dir_name(name: &str) -> Option<SegmentId> {
    let (volume, group) = name.split_once('-')?;
    let (volume, group) = (volume.parse().ok()?, group.parse().ok()?);
    Some(SegmentId { volume, group: types::GroupId(group) })
}

impl Segment {
    pub(crate) fn new(
        id: SegmentId,
        dir: PathBuf,
        index: Index,
        manifest: Manifest,
        changed: Arc<Changed>,
    ) -> Segment {
        let (index, manifest) = (RwLock::new(index), Mutex::new(manifest));
        Segment {
            id,
            dir,
            index,
            manifest,
            has_directory: Mutex::new(true),
            changed,
            is_listed: AtomicBool::new(false),
        }
    }

    /// Keeps the directory from being removed, unless the segment is dropped already. Set to false to drop it.
    pub(crate) fn directory(&self) -> Option<MutexGuard<'_, bool>> {
        Some(lock(&self.has_directory)).filter(|has_directory| **has_directory)
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Index> {
        self.index.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Index> {
        let index = self.index.write().unwrap_or_else(PoisonError::into_inner);
        self.note_change();
        index
    }

    /// Has the store look at it again.
    pub(crate) fn note_change(&self) {
        if !self.is_listed.swap(true, Ordering::SeqCst) {
            self.changed.push(self.id);
        }
    }

    /// [`Segment::read`] for the reader that has taken it from the list. Any change that this misses lists it again.
    pub(crate) fn read_changes(&self) -> RwLockReadGuard<'_, Index> {
        self.is_listed.store(false, Ordering::SeqCst);
        self.read()
    }

    pub(crate) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        self.manifest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A number for a new page file; durable with the next commit.
    pub(crate) fn next_file(&self) -> u64 {
        let mut manifest = self.manifest();
        manifest.next_file += 1;
        manifest.next_file - 1
    }

    /// Makes state and file set durable, then visible: first the manifest, then the index (S4).
    /// Returns the files that are no longer part of the segment. For [`crate::Store::save`] only,
    /// which notes it in the log.
    pub(crate) fn commit(
        &self,
        disk: &dyn Disk,
        change: Option<NewFiles>,
        edit: impl FnOnce(&mut Manifest),
    ) -> Result<Vec<Arc<PageFile>>, DiskError> {
        let mut manifest = self.manifest();
        let mut next = manifest.clone();
        edit(&mut next);
        next.generation += 1;
        if let Some(change) = &change {
            next.files = change.files.iter().map(|file| file.meta).collect::<Vec<FileMeta>>();
            let address =
                |file: &Arc<PageFile>| Some((file.meta.number, file.as_remote()?.address.clone()));
            next.addresses = change.files.iter().filter_map(address).collect();
            next.flushed = change.flushed;
            next.horizon = next.horizon.max(change.horizon);
        }
        {
            let index = self.read();
            next.state = index.state.clone();
            next.state_at = index.state_at;
            next.covered = index.covered(next.flushed);
        }
        next.save(disk, &self.dir)?;
        let mut gone = Vec::new();
        if let Some(change) = change {
            let kept: BTreeSet<u64> = next.files.iter().map(|file| file.number).collect();
            let mut index = self.write();
            gone.extend(
                distinct(&index.files).filter(|old| !kept.contains(&old.meta.number)).cloned(),
            );
            index.publish(change.files, change.flushed, next.horizon);
        }
        *manifest = next;
        Ok(gone)
    }
}
