//! A piece: one key range of a group at one position, built from a chunk and slices of delta files (rule B16).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use bytes::Bytes;
use registry::text;
use serde::{Deserialize, Serialize};
use types::{Lsn, PageKey, VolumeId, unbuildable};

use super::objects::Objects;
use crate::bucket::lock;
use crate::format::chunk::Chunk;
use crate::format::delta::{Action, Entry, Table};
use crate::format::id::{Id, Kind, hex_key};
use crate::format::manifest::{FileAddress, FileRef, Manifest};

/// Tables that are cached; each has up to about 16 kB.
const TABLES_MAX: usize = 512;

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// Its first key.
    #[serde(with = "hex_key")]
    pub from: PageKey,
    /// The first key past it.
    #[serde(with = "hex_key")]
    pub to: PageKey,
    /// Its chunk, which may have further keys.
    pub chunk: Option<Id>,
    /// The chunk's read point.
    #[serde(with = "text")]
    pub after: Lsn,
    /// Changes that end at or below this are applied.
    #[serde(with = "text")]
    pub upto: Lsn,
    /// The files that may have such changes.
    pub files: Vec<FileAddress>,
}

/// The pieces of a group at `position`, in key order, and about how many bytes they have. The manifest's runs are
/// complete up to `upto`. `None` if its chunks do not cover every key.
pub(crate) fn pieces(manifest: &Manifest, position: Lsn, upto: Lsn) -> Option<(Vec<Piece>, u64)> {
    let visible = manifest.visible(position);
    let mut above: Vec<Vec<&FileRef>> = vec![Vec::new(); visible.len()];
    let mut bytes = 0u64;
    for file in manifest.runs.iter().flat_map(|run| &run.files) {
        let first = visible.partition_point(|(keys, _)| keys.end <= file.bounds.first);
        let mut is_used = false;
        for ((keys, at), files) in
            Manifest::touched(&visible, &file.bounds).iter().zip(&mut above[first..])
        {
            if file.bounds.touches(keys, manifest.chunks[*at].read_point, upto) {
                files.push(file);
                is_used = true;
            }
        }
        bytes = bytes.saturating_add(if is_used { file.bytes } else { 0 });
    }
    let (mut pieces, mut from) = (Vec::new(), PageKey::MIN);
    for ((keys, at), files) in visible.iter().zip(above) {
        (keys.start == from).then_some(())?;
        let (chunk, after) = (manifest.chunks[*at].id, manifest.chunks[*at].read_point);
        bytes = bytes.saturating_add(manifest.chunks[*at].bytes);
        for to in splits(keys, manifest.chunks[*at].bytes, &files).iter().chain([&keys.end]) {
            let own = files.iter().filter(|file| file.bounds.touches(&(from..*to), after, upto));
            let files = own.map(|file| file.address).collect();
            pieces.push(Piece { from, to: *to, chunk, after, upto, files });
            from = *to;
        }
    }
    (from == PageKey::MAX).then_some((pieces, bytes))
}

/// Where to split a chunk's range, so that a bulk load does not end up in one piece. Every piece reads the chunk and
/// each file that spans it, so none gets much less than twice the chunk, or the largest file.
fn splits(keys: &Range<PageKey>, chunk_bytes: u64, files: &[&FileRef]) -> Vec<PageKey> {
    let enough = files.iter().map(|file| file.bytes).fold(chunk_bytes.saturating_mul(2), u64::max);
    let starts = files.iter().map(|file| (file.bounds.first, file.bytes));
    let mut starts: Vec<_> = starts.filter(|(key, _)| *key > keys.start).collect();
    starts.sort_unstable();
    let (mut splits, mut bytes) = (Vec::new(), chunk_bytes);
    for (key, more) in starts {
        bytes = bytes.saturating_add(more);
        if bytes > enough && splits.last() != Some(&key) {
            splits.push(key);
            bytes = more;
        }
    }
    splits
}

/// The tables of the files that were read lately. Neighbouring pieces have mostly the same files.
#[derive(Debug, Default)]
pub(crate) struct Tables(Mutex<BTreeMap<(VolumeId, FileAddress), Arc<Slot>>>);

/// Locked while its table is fetched, so that pieces that are built at once fetch it once.
type Slot = Mutex<Option<Arc<Table>>>;

impl Tables {
    fn get(&self, objects: Objects<'_>, file: FileAddress) -> anyhow::Result<Arc<Table>> {
        let slot = {
            let mut slots = lock(&self.0);
            if slots.len() > TABLES_MAX {
                slots.clear();
            }
            Arc::clone(slots.entry((objects.volume, file)).or_default())
        };
        let mut slot = lock(&slot);
        let table = slot.clone().map_or_else(|| objects.table(file).map(Arc::new), Ok)?;
        Ok(Arc::clone(slot.insert(table)))
    }
}

impl Piece {
    fn keys(&self) -> Range<PageKey> {
        self.from..self.to
    }

    /// The objects that it is built from.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (Kind, Id)> {
        let files = self.files.iter().map(|file| (Kind::Deltas, file.0));
        self.chunk.map(|id| (Kind::Chunks, id)).into_iter().chain(files)
    }

    /// Its pages, in key order. The chunk and all slices are fetched at once.
    pub(crate) fn pages(
        &self,
        objects: Objects<'_>,
        tables: &Tables,
        redo: Option<&dyn types::Engine>,
    ) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
        let sources = [None].into_iter().chain(self.files.iter().copied().map(Some)).collect();
        let fetched = objects.each(sources, |source| match source {
            None => Ok((self.base(objects)?, Vec::new())),
            Some(file) => {
                let table = tables.get(objects, file)?;
                let keys = self.keys();
                let slice = objects.slice((file.0, &table), &|bounds| {
                    bounds.touches(&keys, self.after, self.upto)
                });
                Ok((Vec::new(), slice?))
            }
        })?;
        let (mut pages, mut entries) = (BTreeMap::new(), Vec::new());
        for (base, slice) in fetched {
            pages.extend(base);
            entries.extend(slice);
        }
        fold(&mut pages, entries, redo)?;
        Ok(pages.into_iter().collect())
    }

    fn base(&self, objects: Objects<'_>) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
        let Some(id) = self.chunk else { return Ok(Vec::new()) };
        let key = objects.key(Kind::Chunks, id);
        let mut chunk = objects.read(&key, Chunk::decode)?;
        if chunk.from > self.from || chunk.to < self.to || chunk.read_point != self.after {
            return Err(objects.misfit(&key, "it does not fit into its manifest"));
        }
        chunk.pages.retain(|(key, _)| self.keys().contains(key));
        Ok(chunk.pages)
    }
}

/// Applies changes to pages. Like a storage node, it begins each page at the last change that replaces or deletes it,
/// and one that cannot be built becomes a marker (rule B41).
fn fold(
    pages: &mut BTreeMap<PageKey, Bytes>,
    entries: Vec<Entry>,
    redo: Option<&dyn types::Engine>,
) -> anyhow::Result<()> {
    let (mut changes, mut deletes) = (BTreeMap::<PageKey, Vec<Entry>>::new(), Vec::new());
    for entry in entries {
        match entry.action {
            Action::Delete(to) => deletes.push((entry.key..to.max(entry.key), entry.position())),
            _ => changes.entry(entry.key).or_default().push(entry),
        }
    }
    changes.values_mut().for_each(|own| own.sort_by_key(Entry::position));
    for (keys, position) in deletes {
        while let Some((&key, _)) = pages.range(keys.clone()).next() {
            pages.remove(&key);
        }
        for (_, own) in changes.range_mut(keys) {
            own.drain(..own.partition_point(|entry| entry.position() < position));
        }
    }
    for (key, own) in changes.into_iter().filter(|(_, own)| !own.is_empty()) {
        let replacing = own.iter().rposition(|entry| match &entry.action {
            Action::Apply(body) => redo.is_some_and(|redo| redo.replaces(&key, body)),
            _ => true,
        });
        let base = pages.remove(&key).filter(|_| replacing.is_none());
        let (mut page, mut records) = (base.unwrap_or_default(), Vec::new());
        for entry in &own[replacing.unwrap_or(0)..] {
            match &entry.action {
                Action::Apply(body) => records.push((entry.span, &body[..])),
                // Only the first can be one. A copy, so that the page does not hold the whole file in memory.
                Action::Put(content) => page = Bytes::copy_from_slice(content),
                Action::Delete(_) => {}
            }
        }
        if !records.is_empty() {
            let redo = redo.context("these pages need the engine's redo")?;
            page = unbuildable::build(redo, &key, &page, records.iter().copied())?.into();
        }
        pages.insert(key, page);
    }
    Ok(())
}
