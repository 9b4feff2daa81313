//! A finished page file: lookups by key. Index and filter are read on first use, so that opening a
//! store does not depend on how much it holds. Whatever fails a check is remembered here ([`Bad`]).

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;
use env::{DiskError, ErrorKind, Mode};
use types::{Engine, Lsn, PageKey};

use super::bad::{Bad, after};
use super::block::{self, BlockAt, FOOTER, Footer, Section};
use super::deletes::Deletes;
use super::descriptors::{Descriptor, Descriptors};
use super::format::{Decoded, Format, plain_length};
use super::meta::{FileMeta, file_name};
use super::ranges::{BlockRange, Entries, Ranges};
use super::version::{Found, Place, Version, newest_delete};
use crate::codec::Malformed;
use crate::error::StoreError;
use crate::keys::Keys;

/// More blocks of one key are searched instead of read one by one.
const WALKED_BLOCKS_MAX: usize = 8;

/// Most bytes read at once.
const BYTES_MAX: u64 = 8 << 20;

/// A finished page file.
pub(crate) struct PageFile {
    file: Descriptor,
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

/// What lookups need in memory.
pub(crate) struct Loaded {
    pub(crate) blocks: Vec<BlockAt>,
    pub(super) filter: Bytes,
    pub(crate) deletes: Deletes,
}

/// A block's entries, whose bodies are slices of its content.
pub(crate) struct Block {
    pub(crate) entries: Vec<(PageKey, Version)>,
    pub(crate) bytes: Decoded,
}

impl PageFile {
    pub(crate) fn new(file: Descriptor, path: PathBuf, format: Format, meta: FileMeta) -> PageFile {
        let (loaded, recent, ranges, bad) = Default::default();
        PageFile { file, path, format, meta, loaded, recent, ranges, bad }
    }

    /// Opens a file that a manifest names. Its content is checked as it is used.
    /// The error is `Foreign` if its key is not there, and `Disk` otherwise.
    pub(crate) fn open(
        descriptors: &Arc<Descriptors>,
        dir: &Path,
        meta: FileMeta,
        keys: &Keys,
    ) -> Result<PageFile, StoreError> {
        let format = keys.format_of(&meta)?;
        let path = dir.join(file_name(meta.number));
        let file = descriptors.add(descriptors.disk.open(&path, Mode::Read)?);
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
        self.file.get(&self.path)?.len()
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
        let file = self.file.get(&self.path).map_err(|error| match error.kind {
            ErrorKind::Missing => self.damaged(0, "file is missing"),
            // Out of descriptors, for example. That says nothing about the file.
            _ => StoreError::Disk(error),
        })?;
        match file.read_at(offset, &mut bytes) {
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
        Ok(opened.map_err(|Malformed(why)| self.damaged(section.offset, why))?.content)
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
        if let Ok(file) = self.file.get(&self.path) {
            file.uncache(offset, length);
        }
    }

    pub(super) fn note_sections(&self, error: &StoreError) -> bool {
        is_damage(error) && self.bad().add_sections(error.to_string())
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
        if blocks.len() < ranges.len() {
            let is_inside = |block: &&BlockAt| {
                let at = ranges.partition_point(|range| range.end <= block.first);
                ranges.get(at).is_some_and(|range| range.start <= block.first)
            };
            return Ok(blocks.iter().filter(is_inside).map(|block| u64::from(block.plain)).sum());
        }
        let begun = |key: &PageKey| blocks.partition_point(|block| block.first < *key);
        let of = |range: &Range<PageKey>| &blocks[begun(&range.start)..begun(&range.end)];
        Ok(ranges.iter().flat_map(of).map(|block| u64::from(block.plain)).sum())
    }

    /// One block, checked. Damage is remembered.
    pub(crate) fn block(&self, at: &BlockAt) -> Result<Block, StoreError> {
        self.read_block(at).inspect_err(|error| {
            self.note_block(at, error);
        })
    }

    /// A block's content, checked and uncompressed.
    pub(super) fn content(&self, at: &BlockAt) -> Result<Bytes, StoreError> {
        Ok(self.unpack(at, self.raw(at.offset, u64::from(at.length))?)?.content)
    }

    fn unpack(&self, at: &BlockAt, raw: Bytes) -> Result<Decoded, StoreError> {
        let plain = u64::from(at.plain);
        let decoded = self.format.decode(at.offset, raw, plain);
        let decoded = decoded.map_err(|Malformed(why)| self.damaged(at.offset, why))?;
        if plain_length(&decoded.content) != plain {
            return Err(self.damaged(at.offset, "block length differs from the index"));
        }
        Ok(decoded)
    }

    pub(super) fn read_block(&self, at: &BlockAt) -> Result<Block, StoreError> {
        self.decode_block(at, self.raw(at.offset, u64::from(at.length))?)
    }

    fn block_from_memory(&self, at: &BlockAt) -> Result<Block, StoreError> {
        let mut raw = vec![0; at.length as usize];
        if !self.file.get(&self.path)?.read_from_memory(at.offset, &mut raw) {
            return Err(not_in_memory());
        }
        self.decode_block(at, raw.into())
    }

    /// A block, from its bytes as stored.
    fn decode_block(&self, at: &BlockAt, raw: Bytes) -> Result<Block, StoreError> {
        let bytes = self.unpack(at, raw)?;
        let entries = block::entries(&bytes.content);
        Ok(Block {
            entries: entries.map_err(|Malformed(why)| self.damaged(at.offset, why))?,
            bytes,
        })
    }

    /// Remembers that a block is damaged, and which keys' versions it held: from its first key to the
    /// next block's, both included, since a key's versions may run over several blocks.
    pub(super) fn note_block(&self, at: &BlockAt, error: &StoreError) -> bool {
        let loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let next = loaded.and_then(|loaded| {
            let next = loaded.blocks.partition_point(|block| block.offset <= at.offset);
            loaded.blocks.get(next).map(|block| after(&block.first))
        });
        is_damage(error)
            && self.bad().add_block(
                at.offset,
                at.first..next.unwrap_or(PageKey::MAX),
                error.to_string(),
            )
    }

    /// [`PageFile::block`], unless a range read has it or it is the one looked up last.
    fn block_again(&self, at: &BlockAt, only_memory: bool) -> Result<Entries, StoreError> {
        if !only_memory && let Some(entries) = self.expected_block(at) {
            return Ok(entries);
        }
        let recent = || self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((offset, entries)) = &*recent()
            && *offset == at.offset
        {
            return Ok(Arc::clone(entries));
        }
        let block = if only_memory { self.block_from_memory(at) } else { self.block(at) };
        let entries = Arc::new(block?.entries);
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
        let in_memory = self.loaded.try_lock().ok().and_then(|loaded| loaded.clone());
        let loaded = match in_memory {
            Some(loaded) => loaded,
            None if found.only_memory => return Err(not_in_memory()),
            None => self.loaded()?,
        };
        let deleted: Option<Place> = newest_delete(loaded.deletes.around(key), key, read_point);
        let deleted = deleted.filter(|(end, _)| *end > after);
        if block::filter_may_hold(&loaded.filter, block::key_hash(key)) {
            // A key's versions may run over several blocks; the newest are in the last.
            let next = loaded.blocks.partition_point(|block| block.first <= *key);
            let blocks = self.without_newer(&loaded.blocks[..next], key, read_point, found);
            for at in blocks.iter().rev() {
                let entries = self.block_again(at, found.only_memory)?;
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

    /// `blocks` without the last ones, if those are many and have only versions of `key` above the read point. A replica
    /// that is far behind would otherwise read all that has happened to a busy page since.
    fn without_newer<'a>(
        &self,
        blocks: &'a [BlockAt],
        key: &PageKey,
        read_point: Lsn,
        found: &Found,
    ) -> &'a [BlockAt] {
        let is_long = blocks.iter().rev().nth(WALKED_BLOCKS_MAX).is_some_and(|at| at.first == *key);
        if !is_long || read_point >= self.meta.high {
            return blocks;
        }
        // A block that cannot be read is kept, so the walk meets it if it is needed.
        let is_newer = |at: &BlockAt| {
            let entries = self.block_again(at, found.only_memory);
            entries
                .is_ok_and(|all| all.first().is_some_and(|(_, first)| first.span.end > read_point))
        };
        &blocks[..blocks.partition_point(|at| at.first < *key || !is_newer(at))]
    }

    /// Announces lookups of keys from `first` to `last`; `None` if they span only one block, or more than `blocks_max`.
    pub(crate) fn expect_keys(
        &self,
        (first, last): (&PageKey, &PageKey),
        blocks_max: usize,
    ) -> Option<Arc<BlockRange>> {
        let loaded = self.loaded().ok()?;
        let from = loaded.blocks.partition_point(|block| block.first < *first).saturating_sub(1);
        let upto = loaded.blocks.partition_point(|block| block.first <= *last);
        let blocks = loaded.blocks.get(from..upto).filter(|all| all.len() <= blocks_max)?;
        let [head, .., tail] = blocks else { return None };
        let (start, end) = (head.offset, tail.offset + u64::from(tail.length));
        end.checked_sub(start).filter(|bytes| *bytes <= BYTES_MAX)?;
        let blocks = blocks.iter().map(|at| (*at, OnceLock::new())).collect();
        let range = Arc::new(BlockRange { blocks, start, end, raw: OnceLock::new() });
        let mut ranges = self.ranges.lock();
        ranges.retain(|range| range.strong_count() > 0);
        ranges.push(Arc::downgrade(&range));
        Some(range)
    }

    /// A block, if it lies in an announced range and is intact.
    pub(super) fn expected_block(&self, at: &BlockAt) -> Option<Entries> {
        let holds = |range: &Arc<BlockRange>| (range.start..range.end).contains(&at.offset);
        let range = self.ranges.lock().iter().rev().filter_map(Weak::upgrade).find(holds)?;
        let index = range.blocks.binary_search_by_key(&at.offset, |(at, _)| at.offset).ok()?;
        let decode = || {
            let raw = range.raw.get_or_init(|| self.raw(range.start, range.end - range.start).ok());
            let from = usize::try_from(at.offset - range.start).ok()?;
            let bytes = from..from + at.length as usize;
            let raw = raw.as_ref().filter(|raw| bytes.end <= raw.len())?;
            self.decode_block(at, raw.slice(bytes)).ok().map(|block| Arc::new(block.entries))
        };
        range.blocks.get(index)?.1.get_or_init(decode).clone()
    }
}

fn is_damage(error: &StoreError) -> bool {
    !matches!(error, StoreError::Disk(_))
}

/// Ends a lookup that may not wait for the disk. Its caller asks again, and shows this to nobody.
fn not_in_memory() -> StoreError {
    StoreError::Invalid(String::new())
}
