//! Reading the pages of a save straight from a backup, without a store.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use types::{Engine, Lsn, PageKey, Span};

use super::manifest::SavedManifest;
use crate::compaction::merge::Sweep;
use crate::error::StoreError;
use crate::pages::version::{Found, Version, What};
use crate::pages::{FileMeta, Layers, PageFile};
use crate::parallel;

/// What is needed to build one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageHistory {
    /// The page.
    pub key: PageKey,
    /// Its newest whole content, if it has had one since it was last deleted.
    pub content: Option<Bytes>,
    /// The parts to apply after that, oldest first: the record, the number of the change in it, and the body.
    pub parts: Vec<(Span, u32, Bytes)>,
}

/// The pages of a save, as of its [`SavedPages::flushed`].
pub struct SavedPages {
    flushed: Lsn,
    files: Vec<Arc<PageFile>>,
}

impl SavedPages {
    /// Reads nothing yet. `read` gives a range of the file with that index, like
    /// [`ImageSource::read_range`](crate::ImageSource::read_range), and is called from several threads.
    ///
    /// # Errors
    /// When the manifest is malformed.
    pub fn open(
        manifest: &[u8],
        read: Arc<dyn Fn(usize, Range<u64>) -> Result<Bytes, String> + Send + Sync>,
    ) -> Result<SavedPages, StoreError> {
        let SavedManifest { flushed, files, entries, .. } = SavedManifest::decode(manifest)?;
        let open = |(meta, key)| PageFile::in_backup(Arc::clone(&read), meta, key);
        let whole: Vec<PageFile> = files.into_iter().map(open).collect();
        let entry = |meta: &FileMeta| Arc::new(whole[meta.number as usize].with_keys_of(meta));
        Ok(SavedPages { flushed, files: entries.iter().map(entry).collect() })
    }

    /// End of the last part that the save holds.
    #[must_use]
    pub fn flushed(&self) -> Lsn {
        self.flushed
    }

    /// The first keys of consecutive ranges of about so many uncompressed bytes. The first is the least key.
    ///
    /// # Errors
    /// When the backup cannot be read, or is damaged.
    pub fn split(&self, bytes: u64) -> Result<Vec<PageKey>, StoreError> {
        let sizes = |file: &Arc<PageFile>| {
            let loaded = file.loaded()?;
            Ok(file.own_blocks(&loaded).iter().map(|at| (at.first, at.plain)).collect::<Vec<_>>())
        };
        let mut blocks = parallel::each(&self.files, sizes)?.concat();
        blocks.sort_unstable();
        let (mut firsts, mut sum) = (vec![PageKey::MIN], 0);
        for (first, plain) in blocks {
            if sum >= bytes.max(1) && firsts.last() < Some(&first) {
                firsts.push(first);
                sum = 0;
            }
            sum += u64::from(plain);
        }
        Ok(firsts)
    }

    /// The pages with these keys, in order, as [`Store::scan`](crate::Store::scan) gives them.
    ///
    /// # Errors
    /// When the backup cannot be read or is damaged, or the engine refuses a record.
    pub fn pages(
        &self,
        keys: Range<PageKey>,
        engine: &dyn Engine,
    ) -> Result<Vec<(PageKey, Bytes)>, StoreError> {
        let mut pages = Vec::new();
        for (key, versions) in self.versions(&keys)? {
            let mut found = Found::default();
            found.walk(engine, &key, versions.into_iter().rev(), None);
            pages.extend(found.build(engine, &key)?.map(|(_, page)| (key, page)));
        }
        Ok(pages)
    }

    /// The same pages, not yet built.
    ///
    /// # Errors
    /// When the backup cannot be read, or is damaged.
    pub fn histories(&self, keys: Range<PageKey>) -> Result<Vec<PageHistory>, StoreError> {
        let history = |(key, versions): (PageKey, Vec<Version>)| {
            let (mut content, mut parts) = (None, Vec::new());
            for version in versions {
                match version.what {
                    What::Apply(body) => parts.push((version.span, version.number, body)),
                    What::Put(page) | What::Image(page) => {
                        (content, parts) = (Some(page), Vec::new())
                    }
                }
            }
            PageHistory { key, content, parts }
        };
        Ok(self.versions(&keys)?.into_iter().map(history).collect())
    }

    /// The versions of each page that exists, oldest first, since it was last deleted.
    fn versions(
        &self,
        keys: &Range<PageKey>,
    ) -> Result<BTreeMap<PageKey, Vec<Version>>, StoreError> {
        let layers = Layers::of(&self.files);
        let files = layers.in_range(&keys.start, &keys.end);
        let read = parallel::each(&files, |file| Ok((file.loaded()?, file.versions_in(keys)?)))?;
        let (mut pages, mut deletes) = (BTreeMap::<PageKey, Vec<Version>>::new(), Vec::new());
        for (file, (loaded, versions)) in files.iter().zip(read).rev() {
            let meeting =
                loaded.deletes.iter().filter(|it| it.from < keys.end && keys.start < it.to);
            deletes.extend(meeting.cloned());
            for (key, version) in versions {
                // What the base has already is not taken from delta layers again (S18).
                if file.meta.from.is_some() || version.span.end > layers.covered(&key) {
                    pages.entry(key).or_default().push(version);
                }
            }
        }
        let mut sweep = Sweep::new(deletes);
        pages.retain(|key, versions| {
            let deleted = sweep.covering(key).into_iter().max();
            versions.retain(|version| deleted.is_none_or(|place| place <= version.place()));
            !versions.is_empty()
        });
        Ok(pages)
    }
}
