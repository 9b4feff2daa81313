//! Reads the delta files of format 2.

use std::collections::VecDeque;
use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;

use super::objects::Objects;
use crate::format::delta::{Bounds, Entry, Table, decode_block};
use crate::format::id::{Id, Kind};
use crate::format::manifest::{FileAddress, FileRef};
use crate::format::{FormatError, envelope};

/// A delta file's parts. Each has its own envelope and is encrypted alone.
impl Objects<'_> {
    /// Decodes the part at `range`, given the file's bytes from `offset` on.
    fn open_part<T>(
        self,
        key: &str,
        (bytes, offset): (&Bytes, u64),
        range: &Range<u64>,
        decode: fn(Bytes) -> Result<T, FormatError>,
    ) -> anyhow::Result<T> {
        let within = (range.start - offset) as usize..range.end.saturating_sub(offset) as usize;
        let part = bytes.get(within).ok_or_else(|| self.misfit(key, "it ends too early"))?;
        let name = format!("{key}@{}", range.start);
        let part = self.bucket.decrypt_part(&name, bytes.slice_ref(part))?;
        envelope::open(&name, part).and_then(decode).with_context(|| self.unusable(key))
    }

    fn range(self, key: &str, range: Range<u64>) -> anyhow::Result<Bytes> {
        self.bucket.get_range(key, range)?.ok_or_else(|| self.missing(key))
    }

    /// A file's table.
    pub(crate) fn table(
        self,
        FileAddress(id, offset, length): FileAddress,
    ) -> anyhow::Result<Table> {
        let key = self.key(Kind::Deltas, id);
        let bytes = self.range(&key, offset..length)?;
        self.open_part(&key, (&bytes, offset), &(offset..length), Table::decode)
    }

    /// The wanted entries of a file. They take one request, which is quicker than skipping the blocks between.
    pub(crate) fn slice(
        self,
        (id, table): (Id, &Table),
        is_wanted: &dyn Fn(&Bounds) -> bool,
    ) -> anyhow::Result<Vec<Entry>> {
        let key = self.key(Kind::Deltas, id);
        let wanted = table.0.iter().filter(|(bounds, _)| is_wanted(bounds));
        let wanted: Vec<&Range<u64>> = wanted.map(|(_, range)| range).collect();
        let mut entries = Vec::new();
        let Some((first, last)) = wanted.first().zip(wanted.last()) else { return Ok(entries) };
        let bytes = self.range(&key, first.start..last.end)?;
        for block in &wanted {
            let block = self.open_part(&key, (&bytes, first.start), block, decode_block)?;
            entries.extend(block.into_iter().filter(|entry| is_wanted(&entry.bounds())));
        }
        Ok(entries)
    }
}

/// The entries of some files of one run, in order. It holds one file as stored, and one block.
pub(crate) struct Cursor<'a> {
    objects: Objects<'a>,
    files: VecDeque<FileAddress>,
    file: (String, Bytes),
    blocks: VecDeque<Range<u64>>,
    entries: std::vec::IntoIter<Entry>,
}

impl<'a> Cursor<'a> {
    pub fn new<'b>(
        objects: Objects<'a>,
        files: impl IntoIterator<Item = &'b FileRef>,
    ) -> Cursor<'a> {
        Cursor {
            objects,
            files: files.into_iter().map(|file| file.address).collect(),
            file: Default::default(),
            blocks: VecDeque::new(),
            entries: Vec::new().into_iter(),
        }
    }

    pub fn next(&mut self) -> anyhow::Result<Option<Entry>> {
        let objects = self.objects;
        loop {
            if let Some(entry) = self.entries.next() {
                return Ok(Some(entry));
            }
            if let Some(block) = self.blocks.pop_front() {
                let (key, bytes) = &self.file;
                self.entries =
                    objects.open_part(key, (bytes, 0), &block, decode_block)?.into_iter();
                continue;
            }
            self.file = Default::default();
            let Some(FileAddress(id, offset, length)) = self.files.pop_front() else {
                return Ok(None);
            };
            let key = objects.key(Kind::Deltas, id);
            let bytes = objects.bucket.get(&key)?.ok_or_else(|| objects.missing(&key))?;
            let table = objects.open_part(&key, (&bytes, 0), &(offset..length), Table::decode)?;
            self.blocks = table.0.into_iter().map(|(_, range)| range).collect();
            self.file = (key, bytes);
        }
    }
}
