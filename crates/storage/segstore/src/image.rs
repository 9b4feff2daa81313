//! Pages that are still in an object store, after a lazy restore.
//!
//! The last base file of such a segment is a *stub*: a page file whose entries are not pages, but name the object that
//! has the pages from each key on. It is checked, copied to peers and deleted like any other file.
//!
//! Rule S23: a read that needs a page under the stub is answered from a small cache of objects, or refused with
//! [`NOT_DOWNLOADED`]; it never waits for the object store. The base is not merged while it has a stub. Downloading
//! replaces the front of the stub by a base file, until nothing is left of it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use types::{Epoch, Lsn, PageKey, SegmentId, Span};

use crate::choose::{Merge, UPPERS_MAX};
use crate::error::StoreError;
use crate::pages::{Cursor, FileMeta, PageFile};
use crate::segment::{NewFiles, Segment};
use crate::store::{Store, lock};
use crate::version::{Found, Version, What};

/// The record that an image's pages count as written by. A restored volume's log goes on from it.
pub const IMAGE_RECORD: Span = Span { start: Lsn(1), end: Lsn(2) };
/// The reason for which a read is refused until [`Store::fetch`] has been called for its page.
pub const NOT_DOWNLOADED: &str = "the page has not been downloaded from the backup yet";

/// What a stub's entries are written at. No record ends there, so its end marks the file as a stub.
const STUB: Span = Span { start: Lsn(0), end: Lsn(1) };
/// Objects in the cache of one store; each has about 4 MiB.
const CACHED_OBJECTS: usize = 32;
/// Uppers of similar size that are merged together at least.
const RUN: usize = 4;

/// Pages in key order.
type Pages = Vec<(PageKey, Bytes)>;

/// Reads the objects that a stub names. Every error is temporary to the store.
pub trait ImageSource: Send + Sync {
    /// Whether this object's store can be used from here.
    ///
    /// # Errors
    /// Why not.
    fn check(&self, object: &[u8]) -> Result<(), String>;

    /// An object's pages, in key order.
    ///
    /// # Errors
    /// Why they cannot be read now.
    fn fetch(&self, object: &[u8]) -> Result<Vec<(PageKey, Bytes)>, String>;
}

/// One object in the cache.
struct Cached {
    segment: SegmentId,
    keys: Range<PageKey>,
    /// Held while it is fetched, so that other readers wait instead of fetching it, too.
    fetching: Mutex<()>,
    pages: OnceLock<Pages>,
}

/// The objects that reads used last, the latest at the back.
#[derive(Default)]
pub(crate) struct Cache(Mutex<VecDeque<Arc<Cached>>>);

impl Cache {
    fn find(&self, segment: SegmentId, key: &PageKey) -> Option<Arc<Cached>> {
        let mut all = lock(&self.0);
        let at = all.iter().rposition(|of| of.segment == segment && of.keys.contains(key))?;
        let found = all.remove(at)?;
        all.push_back(Arc::clone(&found));
        Some(found)
    }

    fn find_or_add(&self, segment: SegmentId, keys: Range<PageKey>) -> Arc<Cached> {
        let mut all = lock(&self.0);
        if let Some(found) = all.iter().find(|of| of.segment == segment && of.keys == keys) {
            return Arc::clone(found);
        }
        if all.len() >= CACHED_OBJECTS {
            all.pop_front();
        }
        let (fetching, pages) = Default::default();
        let new = Arc::new(Cached { segment, keys, fetching, pages });
        all.push_back(Arc::clone(&new));
        new
    }
}

impl FileMeta {
    /// Whether the file names objects instead of holding pages.
    pub(crate) fn is_stub(&self) -> bool {
        self.from.is_some() && self.high == STUB.end
    }
}

/// The stub among a segment's files.
pub(crate) fn stub(files: &[Arc<PageFile>]) -> Option<&Arc<PageFile>> {
    files.last().filter(|file| file.meta.is_stub())
}

pub(crate) fn not_downloaded() -> StoreError {
    StoreError::Invalid(NOT_DOWNLOADED.to_owned())
}

/// What to merge while the base must be left alone: the newest uppers of similar size.
pub(crate) fn merge_above(uppers: &[Arc<PageFile>]) -> Option<Merge> {
    let mut sum = 0;
    let is_similar = |file: &&Arc<PageFile>| {
        let is_similar = sum == 0 || file.meta.bytes <= sum * 2;
        sum += file.meta.bytes;
        is_similar
    };
    match uppers.iter().take_while(is_similar).count() {
        count @ RUN.. => Some(Merge::Uppers(0..count)),
        _ => (uppers.len() > UPPERS_MAX).then_some(Merge::Uppers(0..RUN)),
    }
}

fn put(span: Span, bytes: &Bytes) -> Version {
    Version { span, number: 0, epoch: Epoch(0), what: What::Put(bytes.clone()) }
}

/// A stub's entries: the first key of each range, and its object.
fn objects(stub: &Arc<PageFile>) -> Result<Vec<(PageKey, Bytes)>, StoreError> {
    let (mut cursor, mut objects) = (Cursor::new(Arc::clone(stub), &PageKey::MIN)?, Vec::new());
    while let Some(key) = cursor.peek()? {
        let mut versions = Vec::new();
        cursor.take(&key, &mut versions)?;
        objects.extend(versions.first().map(|version| (key, version.bytes().clone())));
    }
    Ok(objects)
}

/// The keys of the object at this position.
fn keys_of(objects: &[(PageKey, Bytes)], at: usize) -> Range<PageKey> {
    let start = |at: usize| objects.get(at).map_or(PageKey::MAX, |(key, _)| *key);
    start(at)..start(at + 1)
}

fn fetch_checked(
    source: &dyn ImageSource,
    object: &[u8],
    keys: &Range<PageKey>,
) -> Result<Pages, StoreError> {
    let pages = source.fetch(object).map_err(StoreError::Invalid)?;
    if pages.is_sorted_by(|(a, _), (b, _)| a < b) && pages.iter().all(|(key, _)| keys.contains(key))
    {
        return Ok(pages);
    }
    let from = keys.start;
    Err(StoreError::Invalid(format!("the backup object for the pages from {from} has other pages")))
}

impl Store {
    /// Finishes a read that has reached the stub; any other error stays one.
    pub(crate) fn collect_from_image(
        &self,
        error: StoreError,
        id: SegmentId,
        key: &PageKey,
        found: &mut Found,
    ) -> Result<(), StoreError> {
        if !matches!(&error, StoreError::Invalid(why) if why == NOT_DOWNLOADED) {
            return Err(error);
        }
        let cached = self.images.find(id, key);
        let pages = cached.as_ref().and_then(|cached| cached.pages.get()).ok_or(error)?;
        let at = pages.binary_search_by_key(key, |(key, _)| *key).ok();
        let page = at.and_then(|at| pages.get(at)).map(|(_, page)| put(IMAGE_RECORD, page));
        found.walk(&*self.engine, key, page.into_iter(), None);
        Ok(())
    }

    /// Ends a scan before the stub, or with its first object, and makes `keys` those of the shortened range, the
    /// object's included. Returns where the scan ends.
    pub(crate) fn scan_image(
        &self,
        id: SegmentId,
        files: &[Arc<PageFile>],
        range: Range<PageKey>,
        keys: &mut Vec<PageKey>,
    ) -> Result<PageKey, StoreError> {
        let first = stub(files).and_then(|stub| stub.meta.from);
        let Some(mut to) = first.filter(|first| *first < range.end && !range.is_empty()) else {
            return Ok(range.end);
        };
        if to <= range.start {
            let cached = self.images.find(id, &range.start).ok_or_else(not_downloaded)?;
            keys.extend(cached.pages.get().ok_or_else(not_downloaded)?.iter().map(|(key, _)| *key));
            to = cached.keys.end.min(range.end);
        }
        keys.retain(|key| (range.start..to).contains(key));
        Ok(to)
    }

    /// How many of a segment's objects have not been downloaded; zero if it is not held.
    #[must_use]
    pub fn remote_objects(&self, id: SegmentId) -> u64 {
        let count = |segment: Arc<Segment>| Some(stub(&segment.read().files)?.meta.images);
        self.segment(id).ok().and_then(count).unwrap_or(0)
    }

    /// The segments that have objects to download. Frees what the cache has of all others.
    #[must_use]
    pub fn downloading(&self) -> Vec<SegmentId> {
        let ids = self.all_segments().into_iter().map(|segment| segment.id);
        let ids: Vec<SegmentId> = ids.filter(|id| self.remote_objects(*id) > 0).collect();
        lock(&self.images.0).retain(|cached| ids.contains(&cached.segment));
        ids
    }

    /// Brings the object with this key into the cache, if the key is under a stub. Waits for the source.
    ///
    /// # Errors
    /// When the source fails, or the stub is damaged.
    pub fn fetch(
        &self,
        id: SegmentId,
        key: &PageKey,
        source: &dyn ImageSource,
    ) -> Result<(), StoreError> {
        let files = Arc::clone(&self.segment(id)?.read().files);
        let objects = stub(&files).map_or(Ok(Vec::new()), objects)?;
        drop(files);
        let at = objects.partition_point(|(first, _)| first <= key).checked_sub(1);
        let Some((at, (_, object))) = at.and_then(|at| Some((at, objects.get(at)?))) else {
            return Ok(());
        };
        let cached = self.images.find_or_add(id, keys_of(&objects, at));
        let _fetching = lock(&cached.fetching);
        if cached.pages.get().is_none() {
            let pages = fetch_checked(source, object, &cached.keys)?;
            cached.pages.get_or_init(|| pages);
        }
        Ok(())
    }

    /// Downloads a segment's next objects into one base file. Waits for the source, but holds no lock meanwhile.
    /// False if there was nothing that could be done now.
    ///
    /// # Errors
    /// When the source fails, or the disk is full; the call may be repeated.
    pub fn download(&self, id: SegmentId, source: &dyn ImageSource) -> Result<bool, StoreError> {
        self.check()?;
        let segment = self.segment(id)?;
        let old = {
            let index = segment.read();
            stub(&index.files).filter(|_| !index.is_replaced()).cloned()
        };
        let Some(old) = old else { return Ok(false) };
        if !self.has_room(&segment, self.options.flush_bytes)? {
            return Err(StoreError::Full(format!(
                "not enough free space to download segment {id}"
            )));
        }
        let objects = objects(&old)?;
        let (mut pages, mut bytes, mut count) = (Pages::new(), 0, 0);
        for (_, object) in &objects {
            match fetch_checked(source, object, &keys_of(&objects, count)) {
                Ok(more) => {
                    bytes += more.iter().map(|(_, page)| page.len() as u64).sum::<u64>();
                    pages.extend(more);
                    count += 1;
                }
                Err(error) if count == 0 => return Err(error),
                Err(_) => break,
            }
            if bytes >= self.options.flush_bytes {
                break;
            }
        }
        self.replace_stub(&segment, &old, &pages, objects.get(count..).unwrap_or_default())
    }

    /// Puts a base file with these pages, and a stub for the remaining objects, in the place of the old stub.
    fn replace_stub(
        &self,
        segment: &Arc<Segment>,
        old: &Arc<PageFile>,
        pages: &[(PageKey, Bytes)],
        remaining: &[(PageKey, Bytes)],
    ) -> Result<bool, StoreError> {
        let mut work = self.work();
        self.still_held(segment)?;
        let (mut files, flushed) = {
            let index = segment.read();
            if index.is_replaced() {
                return Ok(false);
            }
            (index.files.to_vec(), index.flushed)
        };
        // A peer's files may have been put in place meanwhile.
        let from = files.pop_if(|last| Arc::ptr_eq(last, old)).and_then(|old| old.meta.from);
        let Some(from) = from else { return Ok(true) };
        let mut new = Vec::from_iter(self.write_base(segment, from, IMAGE_RECORD, pages)?);
        match self.write_stub(segment, remaining) {
            Ok(stub) => new.extend(stub),
            Err(error) => {
                work.graveyard.extend(new.into_iter().map(|file| (Arc::clone(segment), file)));
                return Err(error);
            }
        }
        files.extend(new.iter().cloned());
        self.commit(&mut work, segment, NewFiles { files, flushed, horizon: Lsn::ZERO }, new)?;
        Ok(true)
    }

    /// A stub for these objects; `None` if there are none.
    pub(crate) fn write_stub(
        &self,
        segment: &Segment,
        objects: &[(PageKey, Bytes)],
    ) -> Result<Option<Arc<PageFile>>, StoreError> {
        objects.first().map_or(Ok(None), |(from, _)| self.write_base(segment, *from, STUB, objects))
    }

    fn write_base(
        &self,
        segment: &Segment,
        from: PageKey,
        span: Span,
        entries: &[(PageKey, Bytes)],
    ) -> Result<Option<Arc<PageFile>>, StoreError> {
        let mut writer = self.writer(segment, (Lsn::ZERO, span.end))?;
        writer.base_from(from);
        for (key, bytes) in entries {
            if let Err(error) = writer.push(key, &put(span, bytes)) {
                return Err(self.give_up(writer, &error));
            }
        }
        Ok(writer.finish().map_err(|error| self.unless_full(&error))?.map(Arc::new))
    }
}
