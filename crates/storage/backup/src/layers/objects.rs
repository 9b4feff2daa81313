//! One volume's objects: its indexes in any format, and reads and writes that know a damaged backup from a location
//! that has gone away (rule B20).

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use serde::Serialize;
use types::VolumeId;

use crate::bucket::{Bucket, in_parallel, names, read};
use crate::format::id::{Id, Kind};
use crate::format::index::Index;
use crate::format::keys::Folder;
use crate::format::log_table::LogRef;
use crate::format::manifest::Manifest;
use crate::format::root::Root;
use crate::format::series::{Era, Series};
use crate::format::{FormatError, envelope};

/// An index may be replaced between the listing and the read; it is looked for this often.
const TRIES: usize = 5;
/// Missing objects are looked for in so many listings of a folder, each of one request.
const LISTINGS_MAX: usize = 4;
const LISTED_AT_ONCE: usize = 1000;
const DELETES_AT_ONCE: usize = 16;

/// An object that the backup needs does not exist.
#[derive(Debug, thiserror::Error)]
#[error("backup object {0} is missing")]
pub(crate) struct Missing(pub String);

/// A later generation has made its claim.
#[derive(Debug, thiserror::Error)]
#[error("another node has taken over this volume's backup")]
pub(crate) struct Superseded;

/// The location lacks what an archiver has written there.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} no longer has this volume's backup: it is unmounted, or was emptied or replaced. Bring it back, or \
     go on with what is there now by running `sixfold backup restart --volume NAME`"
)]
pub(crate) struct Away(pub String);

/// Whether the error says that an object is missing or corrupt.
pub(crate) fn is_damage(error: &anyhow::Error) -> bool {
    let is_corrupt = |why: &FormatError| !matches!(why, FormatError::Version(_));
    error.is::<Missing>() || error.downcast_ref().is_some_and(is_corrupt)
}

/// An index as it is stored.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and taken apart at once")]
pub(crate) enum Stored {
    Images(Index),
    Layers(Root),
}

impl Stored {
    pub fn view(self) -> Index {
        match self {
            Stored::Images(index) => index,
            Stored::Layers(root) => root.view(),
        }
    }
}

/// See the module's description.
#[derive(Clone, Copy)]
pub(crate) struct Objects<'a> {
    pub bucket: &'a dyn Bucket,
    pub volume: VolumeId,
    /// The generation that writes through this, if any.
    pub generation: Option<u64>,
}

impl<'a> Objects<'a> {
    pub fn new(bucket: &'a dyn Bucket, volume: VolumeId) -> Objects<'a> {
        Objects { bucket, volume, generation: None }
    }

    pub fn key(self, kind: Kind, id: Id) -> String {
        kind.key(self.volume, id)
    }

    pub fn log_key(self, log: &LogRef) -> String {
        format!("{}/{}", Kind::Log.of(self.volume), log.entry())
    }

    /// The mark of a snapshot that has been taken.
    pub fn taken_key(self, name: &str) -> String {
        format!("{}/{name}", Kind::Taken.of(self.volume))
    }

    pub fn missing(self, key: &str) -> anyhow::Error {
        Missing(format!("{}/{key}", self.bucket)).into()
    }

    pub fn unusable(self, key: &str) -> String {
        format!("cannot use backup object {}/{key}", self.bucket)
    }

    /// The error for an object that is intact, but not what its index says.
    pub fn misfit(self, key: &str, why: &'static str) -> anyhow::Error {
        anyhow::Error::new(FormatError::Malformed(why)).context(self.unusable(key))
    }

    /// An object that must exist.
    pub fn read<T>(
        self,
        key: &str,
        decode: fn(Bytes) -> Result<T, FormatError>,
    ) -> anyhow::Result<T> {
        read(self.bucket, key, decode)?.ok_or_else(|| self.missing(key))
    }

    /// Does `work` for each item, as many at once as suits the bucket.
    pub fn each<I: Send, T: Send>(
        self,
        items: Vec<I>,
        work: impl Fn(I) -> anyhow::Result<T> + Sync,
    ) -> anyhow::Result<Vec<T>> {
        in_parallel(self.bucket.concurrency(), items, work)
    }

    /// An era's manifest; without an era, that of an empty group.
    pub fn manifest(self, era: Option<&Era>) -> anyhow::Result<Manifest> {
        era.map_or(Ok(Manifest::of_empty_group()), |era| {
            self.read(&self.key(Kind::Manifests, era.manifest), Manifest::decode)
        })
    }

    /// Fails if an object is missing. It must not be an empty one.
    pub fn check_exists(self, key: &str) -> anyhow::Result<()> {
        self.bucket.get_range(key, 0..1)?.map(drop).ok_or_else(|| self.missing(key))
    }

    /// Fails unless the location has this index, or a later one that has replaced it.
    pub fn check_index(self, id: Id) -> anyhow::Result<()> {
        let checked = self.check_exists(&self.key(Kind::Index, id));
        if !checked.as_ref().is_err_and(is_damage) {
            return checked;
        }
        let later = self.bucket.list_after(&Kind::Index.of(self.volume), &id.to_string(), 1)?;
        if later.iter().any(|entry| Id::parse(entry).is_some()) { Ok(()) } else { checked }
    }

    /// Fails if one of these log objects, which are in order, is missing.
    pub fn check_logs(self, logs: &[LogRef]) -> anyhow::Result<()> {
        let folder = Kind::Log.of(self.volume);
        for batch in logs.chunks(LISTED_AT_ONCE / 2) {
            let before = Id { generation: batch[0].generation, number: batch[0].number() };
            // Listing a directory takes as long as it has objects.
            let mut listed = BTreeSet::new();
            if !self.bucket.is_directory() {
                listed.extend(self.bucket.list_after(
                    &folder,
                    &before.to_string(),
                    LISTED_AT_ONCE,
                )?);
            }
            let unlisted = batch.iter().filter(|log| !listed.contains(&log.entry()));
            self.each(unlisted.collect(), |log| self.check_exists(&self.log_key(log)))?;
        }
        Ok(())
    }

    /// Fails if a folder lacks one of these objects. Of very many, only the oldest are looked for.
    pub fn check_listed(self, folder: &str, needed: &BTreeSet<Id>) -> anyhow::Result<()> {
        let mut waiting = needed.iter().peekable();
        for _ in 0..LISTINGS_MAX {
            let Some(mut before) = waiting.peek().map(|id| id.to_string()) else { break };
            before.pop();
            let entries = self.bucket.list_after(folder, &before, LISTED_AT_ONCE)?;
            let found: BTreeSet<Id> = entries.iter().filter_map(|entry| Id::parse(entry)).collect();
            let is_listed = |id: &&Id| entries.len() < LISTED_AT_ONCE || Some(*id) <= found.last();
            while let Some(id) = waiting.next_if(is_listed) {
                if !found.contains(id) {
                    self.check_exists(&format!("{folder}/{id}"))?;
                }
            }
        }
        Ok(())
    }

    /// Fails unless the writing generation's claim is there and is the newest.
    pub fn check_claim(self) -> anyhow::Result<()> {
        let Some(own) = self.generation else { return Ok(()) };
        match names(self.bucket, self.volume, Folder::Claims)?.pop() {
            Some(newest) if newest.generation == own => Ok(()),
            Some(newest) if newest.generation > own => Err(Superseded.into()),
            _ => Err(Away(self.bucket.to_string()).into()),
        }
    }

    /// The same for a directory only, which an empty mount point may replace between any two requests.
    pub fn check_mounted(self) -> anyhow::Result<()> {
        if self.bucket.is_directory() { self.check_claim() } else { Ok(()) }
    }

    /// Stores an object; returns its size.
    pub fn put(self, key: &str, object: Bytes) -> anyhow::Result<u64> {
        let bytes = object.len() as u64;
        self.check_mounted()?;
        self.bucket.put(key, object)?;
        self.check_mounted().map(|()| bytes)
    }

    /// Deletes objects of a folder that `index` does not need, unless a later generation exists. One that comes afterwards
    /// starts from an index that does not need them (rule B8). A location that has returned to before `index` may need them.
    pub fn delete_all(self, index: Id, folder: &str, entries: &[String]) -> anyhow::Result<()> {
        if !entries.is_empty() {
            self.check_claim()?;
            self.check_index(index)?;
        }
        for batch in entries.chunks(DELETES_AT_ONCE) {
            let delete = |entry| self.bucket.delete(&format!("{folder}/{entry}"));
            self.each(batch.iter().collect(), delete)?;
        }
        Ok(())
    }

    pub fn put_json(self, key: &str, value: &impl Serialize) -> anyhow::Result<u64> {
        self.put(key, envelope::seal(key, &serde_json::to_vec(value)?))
    }

    pub fn put_root(self, root: &Root) -> anyhow::Result<u64> {
        let key = self.key(Kind::Index, root.id());
        let packed = envelope::pack(&serde_json::to_vec(root)?);
        let version = if root.has_saves() { envelope::VERSION_3 } else { envelope::VERSION_2 };
        self.put(&key, envelope::wrap_as(version, &key, &packed))
    }

    /// One index as it was written; `None` if it does not exist.
    pub fn index(self, id: Id) -> anyhow::Result<Option<Stored>> {
        let key = self.key(Kind::Index, id);
        let decode = |object| match envelope::open_up_to(envelope::VERSION_3, &key, object)? {
            (envelope::VERSION_2.., content) => Root::decode(content).map(Stored::Layers),
            (_, content) => Index::decode(content).map(Stored::Images),
        };
        self.bucket.get(&key)?.map(decode).transpose().with_context(|| self.unusable(&key))
    }

    /// The newest index as it was written.
    pub fn newest_index(self) -> anyhow::Result<Option<Stored>> {
        let Objects { bucket, volume, .. } = self;
        for _ in 0..TRIES {
            let Some(name) = names(bucket, volume, Folder::Index)?.pop() else { return Ok(None) };
            if let Some(index) = self.index(name.into())? {
                return Ok(Some(index));
            }
        }
        bail!("{bucket} lists an index of volume {volume} that it does not have")
    }

    /// The newest index, with the log that was written after it.
    pub fn newest(self) -> anyhow::Result<Option<Stored>> {
        let mut stored = self.newest_index()?;
        if let Some(Stored::Layers(root)) = &mut stored {
            self.add_later_log(root)?;
        }
        Ok(stored)
    }

    /// The same of a backup that is known to have format 2 or 3.
    pub fn root(self) -> anyhow::Result<Root> {
        match self.newest()? {
            Some(Stored::Layers(root)) => Ok(root),
            _ => bail!(
                "the backup of volume {} in {} has changed; try again",
                self.volume,
                self.bucket
            ),
        }
    }

    /// Appends the log objects that the index's generation has written since, up to the first that is absent (rule B18).
    pub fn add_later_log(self, root: &mut Root) -> anyhow::Result<()> {
        if !root.series.iter().any(Series::is_open) {
            return Ok(());
        }
        let next = Id { generation: root.base.generation, number: root.base.next_log };
        let later =
            self.bucket.list_after(&Kind::Log.of(self.volume), &next.to_string(), usize::MAX)?;
        for log in later.iter().filter_map(|entry| LogRef::parse(entry)) {
            if log.generation == next.generation && log.number() == root.base.next_log {
                root.append(log);
            }
        }
        Ok(())
    }

    /// The beginning of the key of the log object at which [`Objects::newest`] stops, if later ones exist.
    pub fn hole_in_log(self) -> anyhow::Result<Option<String>> {
        let Some(Stored::Layers(root)) = self.newest()? else { return Ok(None) };
        let (folder, Index { generation, next_log, .. }) = (Kind::Log.of(self.volume), root.base);
        let next = Id { generation, number: next_log }.to_string();
        let later = self.bucket.list_after(&folder, &next, 1)?;
        let is_beyond = |log: LogRef| log.generation == generation && log.number() > next_log;
        let is_stranded = later.iter().filter_map(|entry| LogRef::parse(entry)).any(is_beyond);
        Ok(is_stranded.then(|| format!("{}/{folder}/{next}", self.bucket)))
    }
}

/// Names for the objects of one task. No two tasks of a generation have the same number.
pub(crate) struct Names {
    next: Id,
}

impl Names {
    /// The lowest number that this task or a later one gives an object.
    pub fn first_of(task: u64) -> u64 {
        task << 20
    }

    pub fn new(generation: u64, task: u64) -> Names {
        Names { next: Id { generation, number: Names::first_of(task) } }
    }

    pub fn take(&mut self) -> anyhow::Result<Id> {
        self.take_many(1)
    }

    /// The first of so many consecutive names.
    pub fn take_many(&mut self, count: u64) -> anyhow::Result<Id> {
        let id = self.next;
        let left = Names::first_of(1) - 1 - id.number % Names::first_of(1);
        anyhow::ensure!(count <= left, "one step of the backup would write too many objects");
        self.next.number += count;
        Ok(id)
    }
}
