//! Reads saves: finds those of a position, reads their files by range, and builds pages from them.

use std::ops::Range;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use segstore::saved::SavedPages;
use telemetry::jobs::inherit;
use types::{GroupId, Lsn, PageKey};

use super::objects::Objects;
use crate::bucket::lock;
use crate::format::id::{Id, Kind};
use crate::format::save::{FileParts, GroupFolder, Save, stored_range, take_units};
use crate::format::save_table::{SavePage, SaveRef, SaveTable, Saves};
use crate::source::HOLD_KEYS;

/// A read of a file, and where its answer goes.
type Request = (usize, Range<u64>, SyncSender<Result<Bytes, String>>);

impl Objects<'_> {
    pub(crate) fn folder(self, group: u32) -> GroupFolder {
        GroupFolder { volume: self.volume, group }
    }

    /// The entries of these pages, in order.
    pub(crate) fn save_entries(self, pages: &[SavePage]) -> anyhow::Result<Vec<SaveRef>> {
        let read =
            |page: &SavePage| self.read(&self.key(Kind::Manifests, page.id), SavePage::decode);
        Ok(self.each(pages.iter().collect(), read)?.concat())
    }

    /// The saves that a position is restored from.
    pub(crate) fn saves_at(self, table: &SaveTable, position: Lsn) -> anyhow::Result<Saves> {
        let paged = self.save_entries(&table.pages[table.pages_for(position)])?;
        Ok(Saves::at(position, paged.into_iter().chain(table.recent.iter().copied())))
    }

    /// A save's list of files.
    pub(crate) fn save(self, group: u32, id: Id) -> anyhow::Result<Save> {
        let key = self.folder(group).list(id);
        let save = self.read(&key, Save::decode)?;
        if save.group != GroupId(group) {
            return Err(self.misfit(&key, "it is of another group"));
        }
        Ok(save)
    }

    /// The list of files of an entry of the table.
    pub(crate) fn listed_save(self, listed: &SaveRef) -> anyhow::Result<Save> {
        let save = self.save(listed.group, listed.id)?;
        if save.flushed != listed.flushed {
            let key = self.folder(listed.group).list(listed.id);
            return Err(self.misfit(&key, "it does not fit into its index"));
        }
        Ok(save)
    }

    /// Fails if a save's list of files, or one of their parts, is missing.
    pub(crate) fn check_save(self, listed: &SaveRef) -> anyhow::Result<()> {
        let parts = self.listed_save(listed)?.parts().map(|(id, _)| id).collect();
        self.check_listed(&self.folder(listed.group).path(), &parts)
    }

    /// Some bytes of a file, checked. It takes one request for each part that has some.
    pub(crate) fn read_file(
        self,
        (group, file): (u32, FileParts),
        range: Range<u64>,
    ) -> anyhow::Result<Bytes> {
        ensure!(file.is_valid() && range.end <= file.bytes, "a page file has no bytes {range:?}");
        let mut bytes = Vec::with_capacity(range.end.saturating_sub(range.start) as usize);
        for (id, part) in file.within(range.clone()).filter(|_| !range.is_empty()) {
            let (key, length) = (self.folder(group).part(id), part.end - part.start);
            let wanted =
                range.start.max(part.start) - part.start..range.end.min(part.end) - part.start;
            let stored = self.bucket.get_range(&key, stored_range(&wanted, length))?;
            let stored = stored.ok_or_else(|| self.missing(&key))?;
            take_units((&key, length), &wanted, &stored, &mut bytes)
                .with_context(|| self.unusable(&key))?;
        }
        Ok(bytes.into())
    }

    /// Lets `work` read a save's pages. The store's reader cannot borrow the bucket, so other threads read for it.
    pub(crate) fn with_pages<T>(
        self,
        save: &Save,
        work: impl FnOnce(&SavedPages) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (requests, waiting) = sync_channel::<Request>(self.bucket.concurrency());
        let waiting = Mutex::new(waiting);
        let next = || lock(&waiting).recv().ok();
        let serve = || {
            while let Some((file, range, answer)) = next() {
                answer.send(self.read_listed(save, file, range)).ok();
            }
        };
        let read = move |file, range| {
            let (answer, answered) = sync_channel(1);
            let sent = requests.send((file, range, answer)).ok();
            sent.and_then(|()| answered.recv().ok()).unwrap_or(Err("the read was lost".to_owned()))
        };
        std::thread::scope(|scope| {
            let read = Arc::new(read);
            for _ in 0..self.bucket.concurrency() {
                std::thread::Builder::new().spawn_scoped(scope, inherit(serve))?;
            }
            work(&SavedPages::open(&save.layers, read)?)
        })
    }

    /// [`Objects::read_file`] as the segment store calls it.
    pub(crate) fn read_listed(
        self,
        save: &Save,
        file: usize,
        range: Range<u64>,
    ) -> Result<Bytes, String> {
        let file = save.files.get(file).ok_or_else(|| anyhow!("a save lacks one of its files"));
        let read = file.and_then(|(_, parts)| self.read_file((save.group.0, *parts), range));
        read.map_err(|error| format!("{error:#}"))
    }
}

/// A range of a save's pages, without held log. Without redo, only what is stored whole; the caller applies the rest.
pub(crate) fn pages_of(
    save: &SavedPages,
    keys: Range<PageKey>,
    redo: Option<&dyn types::Engine>,
) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
    let mut pages = match redo {
        Some(redo) => save.pages(keys, redo)?,
        None => {
            let histories = save.histories(keys)?.into_iter();
            histories.filter_map(|page| Some((page.key, page.content?))).collect()
        }
    };
    pages.retain(|(key, _)| !HOLD_KEYS.contains(key));
    Ok(pages)
}

/// Consecutive ranges that cover all keys, each with about so many bytes of a save's pages.
pub(crate) fn ranges_of(save: &SavedPages, bytes: u64) -> anyhow::Result<Vec<Range<PageKey>>> {
    let starts = save.split(bytes)?;
    let ends = starts.iter().skip(1).chain([&PageKey::MAX]);
    Ok(starts.iter().zip(ends).map(|(from, to)| *from..*to).collect())
}
