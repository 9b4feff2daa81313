//! Turns the server's events into records of the volume, and keeps the catalog in step. Pure.
//!
//! A mini-transaction is one record. `mariadb` and `mysql` each read their server's redo (rule M6).

mod mariadb;
mod mysql;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;
use daemon::activation::Stamp;
use innodb::Flavor;
use innodb::body::Body;
use innodb::keys::{self, CHUNK_BYTES, Key};
use innodb::log::PageId;
use innodb::page;
use mysql_seam::Event;
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

use crate::activity::Activity;
use crate::catalog::{Catalog, FIRST_GROUP, Manifest};

const CHUNK: u64 = CHUNK_BYTES as u64;

pub struct Translator {
    /// The volume's last record.
    last: Span,
    /// InnoDB's LSN after the last mini-transaction or page. The volume stores it as its watermark.
    pub innodb_lsn: u64,
    /// As last stored.
    pub activity: Activity,
    /// File numbers by handle.
    handles: HashMap<u64, u64>,
    /// MySQL's new tablespaces that have no first page yet, each with its path if that is known.
    headless: BTreeMap<u32, Option<Vec<u8>>>,
    /// The changes of the record being built.
    draft: BTreeMap<GroupId, Vec<Change>>,
    /// Finished records, for the caller to take.
    pub records: Vec<protocol::Record>,
    /// The time for new records, in microseconds since 1970.
    pub now: u64,
}

impl Translator {
    pub fn new(last: Span, innodb_lsn: u64, activity: Activity) -> Translator {
        let (handles, draft, records) = (HashMap::new(), BTreeMap::new(), Vec::new());
        Translator {
            last,
            innodb_lsn,
            activity,
            handles,
            headless: BTreeMap::new(),
            draft,
            records,
            now: 0,
        }
    }

    /// Where the last record ends.
    pub fn end(&self) -> Lsn {
        self.last.end
    }

    /// Stores it if it has changed.
    pub fn set_activity(&mut self, activity: Activity) -> anyhow::Result<()> {
        if std::mem::replace(&mut self.activity, activity) != activity {
            let put = Change::Put(keys::activity(), serde_json::to_vec(&activity)?.into());
            self.draft.entry(FIRST_GROUP).or_default().push(put);
            self.finish(Body::Catalog, false);
        }
        Ok(())
    }

    pub fn event(&mut self, catalog: &mut Catalog, event: Event<'_>) -> anyhow::Result<()> {
        match event {
            Event::Redo(start, bytes) => match catalog.flavor {
                Flavor::Mariadb => self.mariadb_redo(catalog, start, bytes)?,
                Flavor::Mysql => self.mysql_redo(catalog, start, bytes)?,
            },
            Event::Open { handle, path, is_empty } => {
                let file = match catalog.files.get(path) {
                    Some(file) if is_empty => self.resize(*file, 0)?,
                    Some(file) => *file,
                    None if is_empty => self.create(catalog, path),
                    None => return Err(foreign(path)),
                };
                self.handles.insert(handle, file);
            }
            // A handle without a file is that of a file that was removed.
            Event::Write { handle, at, bytes } => {
                if let Some(file) = self.handles.get(&handle) {
                    self.write(*file, at, bytes)?;
                }
            }
            Event::Resize(handle, length) => {
                if let Some(file) = self.handles.get(&handle) {
                    self.resize(*file, length)?;
                }
            }
            Event::Rename(from, to) => {
                let file = catalog.files.remove(from).ok_or_else(|| foreign(from))?;
                self.remove(catalog, to);
                catalog.files.insert(to.to_vec(), file);
                self.put(Key::File(file), to);
            }
            Event::MakeDirectory(path) => {
                self.remove(catalog, path);
                self.create(catalog, path);
            }
            // A directory was empty, so any file that the catalog has in it was deleted by another process.
            Event::Remove(path) if path.ends_with(b"/") => {
                self.remove_all(catalog, |inside| inside.starts_with(path));
            }
            Event::Remove(path) => self.remove(catalog, path),
            Event::SpaceAt(space, path) => self.move_space(catalog, space, path),
            Event::SpaceGone(space) => self.drop_space(catalog, space),
        }
        self.finish(Body::Catalog, true);
        Ok(())
    }

    fn add_space(&mut self, catalog: &mut Catalog, space: u32, path: &[u8]) {
        catalog.spaces.entry(space).or_default();
        self.move_space(catalog, space, path);
    }

    fn move_space(&mut self, catalog: &mut Catalog, id: u32, path: &[u8]) {
        if let Some(space) = catalog.spaces.get_mut(&id).filter(|space| space.path != path) {
            space.path = path.to_vec();
            self.put(Key::Space(id), path);
        }
    }

    fn drop_space(&mut self, catalog: &mut Catalog, id: u32) {
        self.headless.remove(&id);
        let Some(space) = catalog.remove_space(id) else { return };
        self.delete(FIRST_GROUP, Key::Space(id).onwards());
        self.delete(FIRST_GROUP, Key::Extent(id, 0).onwards());
        for group in space.extents.values().map(|extent| extent.group).collect::<BTreeSet<_>>() {
            self.delete(group, Key::Page(PageId { space: id, page: 0 }).onwards());
        }
    }

    /// InnoDB may still log changes to a tablespace that it has dropped. Those are left out.
    fn change_page(&mut self, catalog: &mut Catalog, id: PageId, change: Change) {
        let Some((group, new_extent)) = catalog.place(id) else { return };
        if let Some(extent) = new_extent {
            self.put(extent, &group.0.to_le_bytes());
        }
        self.draft.entry(group).or_default().push(change);
    }

    fn create(&mut self, catalog: &mut Catalog, path: &[u8]) -> u64 {
        let file = catalog.next_file;
        catalog.next_file += 1;
        catalog.files.insert(path.to_vec(), file);
        self.put(Key::File(file), path);
        file
    }

    fn remove(&mut self, catalog: &mut Catalog, path: &[u8]) {
        let Some(file) = catalog.files.remove(path) else { return };
        self.handles.retain(|_, open| *open != file);
        self.delete(FIRST_GROUP, Key::File(file).onwards());
        self.delete(FIRST_GROUP, Key::Chunk(file, 0).onwards());
    }

    /// Removes the chosen files in one record.
    pub fn remove_all(&mut self, catalog: &mut Catalog, is_chosen: impl Fn(&[u8]) -> bool) {
        let paths: Vec<_> = catalog.files.keys().filter(|path| is_chosen(path)).cloned().collect();
        paths.iter().for_each(|path| self.remove(catalog, path));
        self.finish(Body::Catalog, true);
    }

    /// One record for each chunk.
    fn write(&mut self, file: u64, mut at: u64, mut bytes: &[u8]) -> anyhow::Result<()> {
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at(bytes.len().min((CHUNK - at % CHUNK) as usize));
            self.apply(Key::Chunk(file, chunk_number(at / CHUNK)?));
            self.finish(Body::Write { at: at % CHUNK, bytes: piece }, true);
            (at, bytes) = (at + piece.len() as u64, rest);
        }
        Ok(())
    }

    /// Returns the file.
    fn resize(&mut self, file: u64, length: u64) -> anyhow::Result<u64> {
        let chunks = chunk_number(length.div_ceil(CHUNK))?;
        self.delete(FIRST_GROUP, Key::Chunk(file, chunks).onwards());
        if let Some(last) = chunks.checked_sub(1) {
            self.apply(Key::Chunk(file, last));
            self.finish(Body::Resize(length - u64::from(last) * CHUNK), true);
        }
        Ok(file)
    }

    /// Deletes what an interrupted creation has left.
    pub fn clear(&mut self, catalog: &Catalog) {
        catalog.groups().into_iter().for_each(|group| self.delete(group, keys::everything()));
        self.finish(Body::Catalog, false);
    }

    /// Stores a page of a new database.
    pub fn import_page(&mut self, catalog: &mut Catalog, path: &[u8], content: &[u8]) {
        let id = page::identity(content);
        self.add_space(catalog, id.space, path);
        self.put_page(catalog, id, content);
    }

    /// Makes a record of a whole page, and of whatever the draft has.
    fn put_page(&mut self, catalog: &mut Catalog, id: PageId, content: &[u8]) {
        let put = Change::Put(Key::Page(id).encode(), Bytes::copy_from_slice(content));
        self.change_page(catalog, id, put);
        self.innodb_lsn = self.innodb_lsn.max(catalog.flavor.highest_lsn(content));
        self.finish(Body::Catalog, false);
    }

    /// Marks the database as whole.
    pub fn complete(&mut self, catalog: &mut Catalog, manifest: Manifest) -> anyhow::Result<()> {
        self.put(Key::Manifest, &serde_json::to_vec(&manifest)?);
        catalog.manifest = Some(manifest);
        self.finish(Body::Catalog, true);
        Ok(())
    }

    /// Replaces the manifest's mark and stamp. That is no commit, so the record has no time.
    pub fn stamp(&mut self, catalog: &mut Catalog, stamp: Stamp) -> anyhow::Result<()> {
        let manifest = catalog.manifest.as_mut().context("the volume holds no database")?;
        (manifest.is_new_copy, manifest.stamp) = (false, Some(stamp));
        self.put(Key::Manifest, &serde_json::to_vec(manifest)?);
        self.finish(Body::Catalog, false);
        Ok(())
    }

    fn put(&mut self, key: Key, content: &[u8]) {
        let put = Change::Put(key.encode(), Bytes::copy_from_slice(content));
        self.draft.entry(FIRST_GROUP).or_default().push(put);
    }

    fn apply(&mut self, key: Key) {
        self.draft.entry(FIRST_GROUP).or_default().push(Change::Apply(key.encode()));
    }

    fn delete(&mut self, group: GroupId, keys: Range<PageKey>) {
        self.draft
            .entry(group)
            .or_default()
            .push(Change::Delete { from: keys.start, to: keys.end });
    }

    /// Makes a record of the draft, unless that is empty. A restore to a time stops before the first later record
    /// that `is_timed`, so the first step of any DDL statement must be.
    fn finish(&mut self, body: Body<'_>, is_timed: bool) {
        self.finish_with(|time| body.encode(time), is_timed);
    }

    fn finish_with(&mut self, encode: impl FnOnce(Option<u64>) -> Vec<u8>, is_timed: bool) {
        if self.draft.is_empty() {
            return;
        }
        let body = Bytes::from(encode(is_timed.then_some(self.now)));
        let stored = |change: &Change| match change {
            Change::Put(_, content) => content.len(),
            _ => 0,
        };
        let length = body.len() + self.draft.values().flatten().map(stored).sum::<usize>();
        let start = self.last.end.aligned().max(Lsn(8));
        let span = Span { start, end: start.plus(length as u64).aligned() };
        let parts = std::mem::take(&mut self.draft).into_iter();
        let parts = parts.map(|(group, changes)| (group, changes, body.clone())).collect();
        let prev = std::mem::replace(&mut self.last, span).start;
        self.records.push(protocol::Record { span, prev, parts });
    }
}

fn chunk_number(number: u64) -> anyhow::Result<u32> {
    number.try_into().context("a file in the data directory is larger than 64 TiB")
}

fn foreign(path: &[u8]) -> anyhow::Error {
    anyhow::anyhow!(
        "the server changed {}, which is not in the volume; do not copy files into the data directory",
        path.escape_ascii()
    )
}
