//! Reads of many blocks of a page file at once: as they are stored, for backup, compressed, for scans, or decoded, for restores.

use std::ops::Range;

use bytes::Bytes;
use types::PageKey;

use super::block::{BlockAt, FOOTER};
use super::file::PageFile;
use super::version::Version;
use crate::codec::Malformed;
use crate::error::StoreError;

/// The part of `raw`, which was read from `start`, that lies at these offsets.
fn cut(raw: &Bytes, start: u64, bytes: &Range<u64>) -> Bytes {
    let within = |at: u64| at.saturating_sub(start).min(raw.len() as u64) as usize;
    raw.slice(within(bytes.start)..within(bytes.end))
}

impl PageFile {
    /// Stored bytes, short at the end of the file. Every block and section that they touch has passed its checksum.
    /// Damage is remembered.
    pub(crate) fn read_checked(&self, offset: u64, length: u64) -> Result<Bytes, StoreError> {
        let stored = self.meta.stored;
        let wanted = offset.min(stored)..offset.saturating_add(length).min(stored);
        let loaded = self.load()?;
        let first = loaded.blocks.partition_point(|at| at.bytes().end <= wanted.start);
        let blocks = loaded.blocks[first..].iter().take_while(|at| at.offset < wanted.end);
        let sections = loaded.footer.sections().map(|at| at.offset..at.offset + at.length);
        let sections = sections.into_iter().chain(Some(stored - FOOTER as u64..stored));
        let touched = sections.filter(|bytes| bytes.start < wanted.end && wanted.start < bytes.end);
        let parts: Vec<(Range<u64>, Option<&BlockAt>)> =
            blocks.map(|at| (at.bytes(), Some(at))).chain(touched.map(|at| (at, None))).collect();
        let start = parts.iter().map(|(bytes, _)| bytes.start).fold(wanted.start, u64::min);
        let end = parts.iter().map(|(bytes, _)| bytes.end).fold(wanted.end, u64::max);
        let all = self.raw(start, end - start);
        for (bytes, block) in &parts {
            // Where the medium refuses the whole, this finds the part that is to blame.
            let raw = match &all {
                Ok(all) => Ok(cut(all, start, bytes)),
                Err(_) => self.raw(bytes.start, bytes.end - bytes.start),
            };
            let checked = raw.and_then(|raw| {
                let opened = self.meta.binding().open(bytes.start, raw);
                opened.map_err(|Malformed(why)| self.damaged(bytes.start, why))
            });
            checked.inspect_err(|error| {
                match block {
                    Some(at) => self.note_block(at, error),
                    None => self.note_sections(error),
                };
            })?;
        }
        Ok(cut(&all?, start, &wanted))
    }

    /// Adjacent blocks, checked and decrypted but still compressed, with one read. `None` if any cannot be had: a lookup
    /// then finds out why.
    pub(crate) fn packed_blocks(&self, blocks: &[BlockAt]) -> Option<Vec<Bytes>> {
        let (first, last) = blocks.first().zip(blocks.last())?;
        let raw = self.raw(first.offset, last.bytes().end.checked_sub(first.offset)?).ok()?;
        let open =
            |at: &BlockAt| self.format().open(at.offset, cut(&raw, first.offset, &at.bytes()));
        blocks.iter().map(|at| open(at).ok()).collect()
    }

    /// The versions of these keys, in order, with one read.
    pub(crate) fn versions_in(
        &self,
        keys: &Range<PageKey>,
    ) -> Result<Vec<(PageKey, Version)>, StoreError> {
        let keys = self.meta.clip(keys);
        let loaded = self.loaded()?;
        let blocks = if keys.is_empty() { &[] } else { loaded.blocks_of(&keys) };
        let Some((first, last)) = blocks.first().zip(blocks.last()) else { return Ok(Vec::new()) };
        let raw = self.raw(first.offset, last.bytes().end.saturating_sub(first.offset))?;
        let mut versions = Vec::new();
        for at in blocks {
            let block = self.decode_block(at, cut(&raw, first.offset, &at.bytes()))?;
            versions.extend(block.entries.into_iter().filter(|(key, _)| keys.contains(key)));
        }
        Ok(versions)
    }
}
