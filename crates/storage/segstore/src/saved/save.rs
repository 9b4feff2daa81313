//! The uploader's side of a save: pins a segment's page files and reads them as they are stored (S32).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use encryption::{Key, Zeroizing};
use types::{Lsn, SegmentId};

use super::manifest::SavedManifest;
use crate::codec::put_segment;
use crate::error::StoreError;
use crate::index::Index;
use crate::pages::file::distinct;
use crate::pages::stub::is_downloading;
use crate::pages::{FileMeta, PageFile};
use crate::seed::ClonePoint;
use crate::store::Store;

/// One page file of a [`Save`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedFile {
    /// Equal only for files with equal bytes, also across restarts, peers' copies and clones.
    pub identity: u128,
    /// Its length.
    pub bytes: u64,
    /// Its length without compression.
    pub plain_bytes: u64,
    /// Whether its blocks are encrypted. Its key is in the manifest.
    pub is_encrypted: bool,
}

/// A segment's page files at one moment. They are not removed while this lives, unless the segment is dropped.
pub struct Save {
    flushed: Lsn,
    manifest: Zeroizing<Vec<u8>>,
    described: Vec<SavedFile>,
    files: Vec<Arc<PageFile>>,
}

/// A file's birth number, and a hash of all else that is known of it: releases up to 0.3.0 could repeat a birth number.
fn identity(file: &PageFile) -> u128 {
    let FileMeta { birth, layout, stored, bytes, low, high, images, deltas, deletes, .. } =
        file.meta;
    let mut known = vec![layout as u8];
    put_segment(&mut known, file.meta.origin);
    known.extend(
        [stored, bytes, low.0, high.0, images, deltas, deletes].map(u64::to_le_bytes).concat(),
    );
    known.extend(file.key().iter().flat_map(|key| key.id().0));
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    u128::from(birth) << 64 | u128::from(known.iter().fold(0xcbf2_9ce4_8422_2325, step))
}

impl Save {
    fn new(all: &[Arc<PageFile>], flushed: Lsn, horizon: Lsn) -> Save {
        let files: Vec<_> = distinct(all).cloned().collect();
        let positions: BTreeMap<u64, u64> =
            files.iter().map(|file| file.meta.number).zip(0..).collect();
        let entry =
            |file: &Arc<PageFile>| FileMeta { number: positions[&file.meta.number], ..file.meta };
        let with_key =
            |file: &Arc<PageFile>| (entry(file), file.key().map(|key| Key::new(key.expose())));
        let manifest = SavedManifest {
            flushed,
            horizon,
            files: files.iter().map(with_key).collect(),
            entries: all.iter().map(entry).collect(),
        };
        let describe = |file: &Arc<PageFile>| SavedFile {
            identity: identity(file),
            bytes: file.meta.stored,
            plain_bytes: file.meta.bytes,
            is_encrypted: file.meta.key.is_some(),
        };
        let described = files.iter().map(describe).collect();
        Save { flushed, manifest: manifest.encode(), described, files }
    }

    /// The files hold every part that ends at or below this, and no other.
    #[must_use]
    pub fn flushed(&self) -> Lsn {
        self.flushed
    }

    /// How the files are layered. It has their keys in the clear.
    #[must_use]
    pub fn manifest(&self) -> &[u8] {
        &self.manifest
    }

    /// Each file once.
    #[must_use]
    pub fn files(&self) -> &[SavedFile] {
        &self.described
    }

    /// Stored bytes of a file, short only at its end. Every block that they touch has passed its checksum.
    ///
    /// # Errors
    /// When there is no such file, or it is damaged. Damage is noted for repair.
    pub fn read(&self, file: usize, offset: u64, length: u32) -> Result<Bytes, StoreError> {
        let missing = || StoreError::Invalid(format!("the save has no file {file}"));
        self.files.get(file).ok_or_else(missing)?.read_checked(offset, u64::from(length))
    }
}

impl Store {
    /// Pins files that hold every part that ends at or below the point, and flushes if they do not yet. The caller has
    /// checked that the segment holds all those parts, under a history of `point.epoch` or a later one.
    ///
    /// `None` while a clone or a copy holds flushes back, pages are still in a backup, or an encrypted store has plain
    /// files of this segment: try again.
    ///
    /// # Errors
    /// When the segment is damaged or not held, or the flush fails.
    #[doc(hidden)]
    pub fn save_files(&self, id: SegmentId, point: ClonePoint) -> Result<Option<Save>, StoreError> {
        self.check()?;
        let (segment, end) = (self.segment(id)?, point.at.end);
        // A quiet group may never have heard of this durable point.
        segment.write().advance_under(point.epoch, point.at, Lsn::ZERO, point.watermark);
        if !self.may_save(id, &segment.read(), end)? {
            return Ok(None);
        }
        if segment.read().bytes_through(end) > 0 {
            let mut work = self.work(id);
            self.still_held(&segment)?;
            let (mark, settled) = {
                let index = segment.read();
                (index.state.low_water, index.bytes_through(index.state.low_water))
            };
            // What is settled goes by itself if it is much, so that it is folded and may enter the base.
            let first = (settled >= self.options.base_bytes_min).then_some(mark);
            for limit in first.into_iter().chain([mark.max(end)]) {
                if segment.read().bytes_through(end) > 0 {
                    self.flush(&mut work, &segment, limit)?;
                }
            }
        }
        let index = segment.read();
        let (files, flushed, horizon) = (Arc::clone(&index.files), index.flushed, index.horizon);
        let is_ready = self.may_save(id, &index, end)? && index.bytes_through(end) == 0;
        drop(index);
        Ok(is_ready.then(|| Save::new(&files, flushed, horizon.min(flushed))))
    }

    fn may_save(&self, id: SegmentId, index: &Index, end: Lsn) -> Result<bool, StoreError> {
        if let Some(why) = index.damage() {
            return Err(StoreError::Damaged { what: format!("segment {id}"), why });
        }
        let is_limited = index.flush_limits.iter().any(|limit| *limit < end);
        let is_held = index.is_replaced() || (is_limited && index.bytes_through(end) > 0);
        let is_plain =
            self.keys.encrypts() && index.files.iter().any(|file| file.meta.key.is_none());
        Ok(index.state.vdl.end >= end && !(is_held || is_plain || is_downloading(&index.files)))
    }
}
