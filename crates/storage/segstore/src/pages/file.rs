//! A finished page file: lookups by key. Index and filter are read on first use, so that opening a
//! store does not depend on how much it holds. Whatever fails a check is remembered here ([`Bad`]).

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use env::{Disk, DiskError, ErrorKind, File, Mode};
use types::{Engine, Lsn, PageKey, SegmentId};

use super::bad::{Bad, after};
use super::block::{self, Binding, BlockAt, FOOTER, Footer, Section};
use super::format::{Format, Layout, plain_length};
use super::ranges::Ranges;
use super::writer::file_name;
use crate::codec::Malformed;
use crate::deletes::Deletes;
use crate::error::StoreError;
use crate::keys::{Keys, SealedKey};
use crate::version::{Found, Place, Version, newest_delete};

/// What the manifest knows of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct FileMeta {
    /// Its name here.
    pub(crate) number: u64,
    /// The segment that first wrote it. Bound into its checksums, so it can be linked into another one.
    pub(crate) origin: SegmentId,
    /// Bound into its checksums.
    pub(crate) birth: u64,
    pub(crate) layout: Layout,
    /// Its key, if it is encrypted.
    pub(crate) key: Option<SealedKey>,
    /// Its size without compression and encryption, as in layout 4. Merges are planned by this.
    pub(crate) bytes: u64,
    /// Its size on disk.
    pub(crate) stored: u64,
    /// Versions end in `(low, high]`.
    pub(crate) low: Lsn,
    pub(crate) high: Lsn,
    pub(crate) images: u64,
    pub(crate) deltas: u64,
    pub(crate) deletes: u64,
    /// Of a base file, the key at which its range begins; none in an upper (`layers`).
    pub(crate) from: Option<PageKey>,
}

impl FileMeta {
    pub(crate) fn binding(&self) -> Binding {
        Binding { segment: self.origin, birth: self.birth }
    }
}

/// A finished page file.
pub(crate) struct PageFile {
    file: Arc<dyn File>,
    path: PathBuf,
    format: Format,
    pub(crate) meta: FileMeta,
    loaded: Mutex<Option<Arc<Loaded>>>,
    /// The block looked up last, by its offset: the file never changes, and scans and neighbouring
    /// reads ask for it again.
    recent: Mutex<Option<(u64, Entries)>>,
    pub(super) ranges: Ranges,
    bad: Mutex<Bad>,
}

/// A block, decoded.
pub(super) type Entries = Arc<Vec<(PageKey, Version)>>;

/// What lookups need in memory.
pub(crate) struct Loaded {
    pub(crate) blocks: Vec<BlockAt>,
    pub(super) filter: Bytes,
    pub(crate) deletes: Deletes,
}

impl PageFile {
    pub(crate) fn new(
        file: Arc<dyn File>,
        path: PathBuf,
        format: Format,
        meta: FileMeta,
    ) -> PageFile {
        let (loaded, recent, ranges, bad) = Default::default();
        PageFile { file, path, format, meta, loaded, recent, ranges, bad }
    }

    /// Opens a file that a manifest names. Its content is checked as it is used.
    /// The error is `Foreign` if its key is not there, and `Disk` otherwise.
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &Path,
        meta: FileMeta,
        keys: &Keys,
    ) -> Result<PageFile, StoreError> {
        let format = keys.format_of(&meta)?;
        let path = dir.join(file_name(meta.number));
        let file = disk.open(&path, Mode::Read)?;
        Ok(PageFile::new(file, path, format, meta))
    }

    pub(crate) fn name(&self) -> String {
        file_name(self.meta.number)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes that the file has now.
    pub(crate) fn length(&self) -> Result<u64, DiskError> {
        self.file.len()
    }

    pub(crate) fn damaged(&self, offset: u64, why: &str) -> StoreError {
        let what = format!("{} at offset {offset}", self.path.display());
        StoreError::Damaged { what, why: why.to_owned() }
    }

    fn bad(&self) -> MutexGuard<'_, Bad> {
        self.bad.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was found damaged, for people; `None` while nothing was.
    pub(crate) fn damage(&self) -> Option<String> {
        self.bad().why().map(str::to_owned)
    }

    /// Every damaged place found so far: offsets of blocks, or [`super::bad::WHOLE`].
    pub(crate) fn damaged_places(&self) -> Vec<u64> {
        self.bad().places().collect()
    }

    /// Keys of which versions cannot be read.
    pub(crate) fn holes(&self) -> Vec<Range<PageKey>> {
        let loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        self.bad().holes(loaded)
    }

    /// Raw bytes, short at the end of the file.
    pub(crate) fn raw(&self, offset: u64, length: u64) -> Result<Bytes, StoreError> {
        let length = length.min(self.meta.stored.saturating_sub(offset));
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        match self.file.read_at(offset, &mut bytes) {
            Ok(()) => Ok(Bytes::from(bytes)),
            Err(error) if error.kind == ErrorKind::Eof => Err(self.damaged(offset, "truncated")),
            // What the medium does not give back is as good as damaged: it is on other nodes.
            Err(error) => Err(self.damaged(offset, &error.to_string())),
        }
    }

    fn section(&self, section: Section) -> Result<Bytes, StoreError> {
        let raw = self.raw(section.offset, section.length)?;
        // Sections are not compressed.
        let opened = self.format.decode(section.offset, raw, section.length);
        opened.map_err(|Malformed(why)| self.damaged(section.offset, why))
    }

    /// Index, filter and deletions.
    pub(crate) fn loaded(&self) -> Result<Arc<Loaded>, StoreError> {
        let mut place = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(loaded) = &*place {
            return Ok(Arc::clone(loaded));
        }
        let loaded = Arc::new(self.read_sections().inspect_err(|error| {
            self.note_sections(error);
        })?);
        *place = Some(Arc::clone(&loaded));
        Ok(loaded)
    }

    /// Checks what [`PageFile::loaded`] may know from memory.
    pub(super) fn read_sections_again(&self) -> Result<(), StoreError> {
        self.uncache(0, self.meta.stored);
        self.read_sections().map(drop)
    }

    /// Makes the next read of these bytes ask the medium.
    pub(super) fn uncache(&self, offset: u64, length: u64) {
        self.file.uncache(offset, length);
    }

    pub(super) fn note_sections(&self, error: &StoreError) -> bool {
        self.bad().add_sections(error.to_string())
    }

    fn read_sections(&self) -> Result<Loaded, StoreError> {
        let at = self.meta.stored.checked_sub(FOOTER as u64);
        let at = at.ok_or_else(|| self.damaged(0, "too short for a page file"))?;
        let bad = |offset| move |Malformed(why)| self.damaged(offset, why);
        let footer = self.raw(at, FOOTER as u64)?;
        let Format { binding, layout, .. } = self.format;
        let footer = Footer::decode(binding, layout, at, footer).map_err(bad(at))?;
        let index = self.section(footer.index)?;
        let deletes = self.section(footer.deletes)?;
        let deletes = block::get_deletes(&deletes).map_err(bad(footer.deletes.offset))?;
        Ok(Loaded {
            blocks: block::get_index(&index, layout, at).map_err(bad(footer.index.offset))?,
            filter: self.section(footer.filter)?,
            deletes: Deletes::new(deletes),
        })
    }

    /// Uncompressed bytes of blocks that begin in these ranges, which are in order.
    pub(crate) fn bytes_in(&self, ranges: &[Range<PageKey>]) -> Result<u64, StoreError> {
        let blocks = &self.loaded()?.blocks;
        let begun = |key: &PageKey| blocks.partition_point(|block| block.first < *key);
        let of = |range: &Range<PageKey>| &blocks[begun(&range.start)..begun(&range.end)];
        Ok(ranges.iter().flat_map(of).map(|block| u64::from(block.plain)).sum())
    }

    /// Entries of one block, checked.
    pub(crate) fn block(&self, at: &BlockAt) -> Result<Vec<(PageKey, Version)>, StoreError> {
        self.read_block(at).inspect_err(|error| {
            self.note_block(at, error);
        })
    }

    /// A block's content, checked and uncompressed.
    pub(super) fn content(&self, at: &BlockAt) -> Result<Bytes, StoreError> {
        self.unpack(at, self.raw(at.offset, u64::from(at.length))?)
    }

    fn unpack(&self, at: &BlockAt, raw: Bytes) -> Result<Bytes, StoreError> {
        let plain = u64::from(at.plain);
        let content = self.format.decode(at.offset, raw, plain);
        let content = content.map_err(|Malformed(why)| self.damaged(at.offset, why))?;
        if plain_length(&content) != plain {
            return Err(self.damaged(at.offset, "block length differs from the index"));
        }
        Ok(content)
    }

    pub(super) fn read_block(&self, at: &BlockAt) -> Result<Vec<(PageKey, Version)>, StoreError> {
        self.decode_block(at, self.raw(at.offset, u64::from(at.length))?)
    }

    /// The entries of a block, from its bytes as stored.
    pub(super) fn decode_block(
        &self,
        at: &BlockAt,
        raw: Bytes,
    ) -> Result<Vec<(PageKey, Version)>, StoreError> {
        let content = self.unpack(at, raw)?;
        block::entries(&content).map_err(|Malformed(why)| self.damaged(at.offset, why))
    }

    /// Remembers that a block is damaged, and which keys' versions it held: from its first key to the
    /// next block's, both included, since a key's versions may run over several blocks.
    pub(super) fn note_block(&self, at: &BlockAt, error: &StoreError) -> bool {
        let loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let next = loaded.and_then(|loaded| {
            let next = loaded.blocks.partition_point(|block| block.offset <= at.offset);
            loaded.blocks.get(next).map(|block| after(&block.first))
        });
        self.bad().add_block(at.offset, at.first..next.unwrap_or(PageKey::MAX), error.to_string())
    }

    /// [`PageFile::block`], unless a range read has it or it is the one looked up last.
    fn block_again(&self, at: &BlockAt) -> Result<Entries, StoreError> {
        if let Some(entries) = self.expected_block(at) {
            return Ok(entries);
        }
        let recent = || self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((offset, entries)) = &*recent()
            && *offset == at.offset
        {
            return Ok(Arc::clone(entries));
        }
        let entries = Arc::new(self.block(at)?);
        *recent() = Some((at.offset, Arc::clone(&entries)));
        Ok(entries)
    }

    /// Adds to `found` what this file knows of the page above `after` and at or below the read point.
    pub(crate) fn collect(
        &self,
        engine: &dyn Engine,
        key: &PageKey,
        (after, read_point): (Lsn, Lsn),
        found: &mut Found,
    ) -> Result<(), StoreError> {
        if self.meta.low >= read_point {
            return Ok(());
        }
        let loaded = self.loaded()?;
        let deleted: Option<Place> = newest_delete(loaded.deletes.around(key), key, read_point);
        let deleted = deleted.filter(|(end, _)| *end > after);
        if block::filter_may_hold(&loaded.filter, block::key_hash(key)) {
            // A key's versions may run over several blocks; the newest are in the last.
            let next = loaded.blocks.partition_point(|block| block.first <= *key);
            for at in loaded.blocks[..next].iter().rev() {
                let entries = self.block_again(at)?;
                let from = entries.partition_point(|(k, _)| k < key);
                let upto = entries.partition_point(|(k, _)| k <= key);
                let newest_first = entries[from..upto].iter().rev().map(|(_, version)| version);
                let wanted =
                    |version: &&Version| after < version.span.end && version.span.end <= read_point;
                let seen = newest_first.filter(wanted).cloned();
                found.walk(engine, key, seen, deleted);
                if found.is_done() || at.first < *key {
                    break;
                }
            }
        }
        found.close(deleted);
        Ok(())
    }
}
