//! Writes, reads and merges delta runs, a file at a time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;
use types::PageKey;

use super::objects::{Names, Objects};
use crate::format::delta::{BlockBuilder, Bounds, Entry, Table, decode_block};
use crate::format::id::{Id, Kind};
use crate::format::manifest::{FileAddress, FileRef, Run};
use crate::format::{FormatError, envelope};

/// Objects that one task uploads at once.
pub(crate) const UPLOADS_AT_ONCE: usize = 3;
/// Keys that differ within so many bytes are far apart, as those of two tables. A block ends between them, so that the
/// pieces in between need not read it; but not within a record, and only in a file
/// with fewer blocks than the second number.
const FAR_PREFIX_BYTES: usize = 14;
const BLOCKS_ENOUGH: usize = 128;

/// A delta file's parts. Each has its own envelope and is encrypted alone.
impl Objects<'_> {
    fn seal_part(self, key: &str, offset: usize, content: &[u8]) -> anyhow::Result<Bytes> {
        let name = format!("{key}@{offset}");
        self.bucket.encrypt_part(&name, envelope::seal(&name, content))
    }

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

/// The file that a writer is filling.
struct OpenFile {
    id: Id,
    object: Vec<u8>,
    table: Table,
    bytes: u64,
}

/// Writes runs, one after the other. A run may be used only after [`RunWriter::flush`].
pub(crate) struct RunWriter<'a, 'n> {
    objects: Objects<'a>,
    names: &'n mut Names,
    /// The size of a chunk. A file has at most half of that as stored and twice that decoded; a block a 64th.
    object_bytes: usize,
    block: BlockBuilder,
    last: PageKey,
    file: Option<OpenFile>,
    files: Vec<FileRef>,
    waiting: Vec<(String, Bytes)>,
    waiting_bytes: usize,
    uploaded: u64,
}

impl<'a, 'n> RunWriter<'a, 'n> {
    pub fn new(objects: Objects<'a>, names: &'n mut Names, object_bytes: u32) -> Self {
        RunWriter {
            objects,
            names,
            object_bytes: object_bytes as usize,
            block: BlockBuilder::default(),
            last: PageKey::MIN,
            file: None,
            files: Vec::new(),
            waiting: Vec::new(),
            waiting_bytes: 0,
            uploaded: 0,
        }
    }

    /// Appends an entry, which must rank after the one before.
    pub fn push(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let last = std::mem::replace(&mut self.last, entry.key);
        let is_far = last.0[..FAR_PREFIX_BYTES] != entry.key.0[..FAR_PREFIX_BYTES]
            && self.block.earlier_copy(entry).is_none()
            && self.file.as_ref().is_none_or(|file| file.table.0.len() < BLOCKS_ENOUGH);
        if is_far || !self.block.has_room(entry, (self.object_bytes / 64).max(128)) {
            self.close_block()?;
        }
        self.block.push(entry);
        Ok(())
    }

    fn close_block(&mut self) -> anyhow::Result<()> {
        let Some((bounds, content)) = std::mem::take(&mut self.block).finish() else {
            return Ok(());
        };
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                let id = self.names.take()?;
                OpenFile { id, object: Vec::new(), table: Table::default(), bytes: 0 }
            }
        };
        let (key, offset) = (self.objects.key(Kind::Deltas, file.id), file.object.len());
        file.object.extend_from_slice(&self.objects.seal_part(&key, offset, &content)?);
        file.table.0.push((bounds, offset as u64..file.object.len() as u64));
        file.bytes += content.len() as u64;
        let is_full = file.object.len() >= self.object_bytes / 2
            || file.bytes >= 2 * self.object_bytes as u64;
        self.file = Some(file);
        if is_full { self.close_file() } else { Ok(()) }
    }

    fn close_file(&mut self) -> anyhow::Result<()> {
        let Some(OpenFile { id, mut object, table, bytes }) = self.file.take() else {
            return Ok(());
        };
        let (key, offset) = (self.objects.key(Kind::Deltas, id), object.len());
        object.extend_from_slice(&self.objects.seal_part(&key, offset, &table.encode())?);
        let bounds = table.0.iter().map(|(bounds, _)| *bounds).reduce(Bounds::join);
        let address = FileAddress(id, offset as u64, object.len() as u64);
        self.files.extend(bounds.map(|bounds| FileRef { address, bounds, bytes, dense: false }));
        self.waiting_bytes += object.len();
        self.waiting.push((key, object.into_boxed_slice().into()));
        if self.waiting_bytes >= UPLOADS_AT_ONCE * self.object_bytes / 2 {
            self.flush()?;
        }
        Ok(())
    }

    /// Ends the run; `None` if it has no entries.
    pub fn end_run(&mut self, tier: u32) -> anyhow::Result<Option<Run>> {
        self.close_block()?;
        self.close_file()?;
        let files = std::mem::take(&mut self.files);
        Ok((!files.is_empty()).then_some(Run { tier, files }))
    }

    /// Uploads the files that are complete; returns the bytes uploaded so far.
    pub fn flush(&mut self) -> anyhow::Result<u64> {
        let (objects, waiting) = (self.objects, std::mem::take(&mut self.waiting));
        objects.each(waiting, |(key, object)| objects.put(&key, object))?;
        self.uploaded += std::mem::take(&mut self.waiting_bytes) as u64;
        Ok(self.uploaded)
    }

    /// Appends the wanted entries of all cursors, in order.
    pub fn merge(
        &mut self,
        mut cursors: Vec<Cursor<'_>>,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> anyhow::Result<()> {
        let mut heads = self.objects.each(cursors.iter_mut().collect(), Cursor::next)?;
        let rank = |at: usize, head: &Option<Entry>| Some(Reverse((head.as_ref()?.rank(), at)));
        let mut order: BinaryHeap<_> =
            heads.iter().enumerate().filter_map(|(at, head)| rank(at, head)).collect();
        while let Some(Reverse((_, at))) = order.pop() {
            if let Some(entry) = heads[at].take().filter(&is_wanted) {
                self.push(&entry)?;
            }
            heads[at] = cursors[at].next()?;
            order.extend(rank(at, &heads[at]));
        }
        Ok(())
    }
}
