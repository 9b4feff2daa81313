//! The front of the store: every operation that a node calls.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use encryption::MasterKeys;
use env::{Disk, DiskError, ErrorKind, Operation, recipes};
use types::{Engine, Lsn, PageKey, SegmentId};
use wire::{Batch, PageAnswer, SegmentReport, SegmentSpec};

use crate::background::Work;
use crate::damage::{Damage, Known};
use crate::entry::{HeldPart, SegmentState};
use crate::error::StoreError;
use crate::hydrate::Claims;
use crate::identity::Identity;
use crate::index::Index;
use crate::keys::Keys;
use crate::ledger::{self, Noted};
use crate::leisure::Leisure;
use crate::log::{Entry, Lives, Log, LogError};
use crate::manifest::Manifest;
use crate::mend::Mend;
use crate::options::Options;
use crate::pages::PageFile;
use crate::recover::{self, first_manifest};
use crate::reserve::{self, Reserve};
use crate::scrub::Scrub;
use crate::segment::{NewFiles, Segment, dir_name};
use crate::stats::Counters;

/// All segments of one node. Shared between threads.
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) options: Options,
    pub(crate) identity: Identity,
    pub(crate) keys: Arc<Keys>,
    dir: PathBuf,
    pub(crate) log: Mutex<Log>,
    pub(crate) lives: Lives,
    segments: RwLock<BTreeMap<SegmentId, Arc<Segment>>>,
    poison: OnceLock<String>,
    /// Held by whatever changes a segment's files.
    work: Mutex<Work>,
    /// Held by whoever is next to get `work`.
    next: Mutex<()>,
    pub(crate) counters: Counters,
    pub(crate) leisure: Arc<Leisure>,
    pub(crate) claims: Claims,
    pub(crate) images: crate::image::Cache,
    pub(crate) reserve: Reserve,
    /// Until this life begins, peers may be copying files from here.
    pub(crate) copied_until: AtomicU64,
    pub(crate) has_lagging_peers: AtomicBool,
    pub(crate) known_damage: Mutex<Known>,
}

/// A segment as the disk gave it back.
#[derive(Clone, Debug)]
pub struct RestoredSegment {
    /// The segment and its members; no members when the manifest was damaged.
    pub spec: SegmentSpec,
    /// Its state; `full` is false when acknowledged parts may be missing (see `damage`).
    pub state: SegmentState,
    /// Every live part that ends at or below is held, in page files: the chain begins here.
    pub flushed: Lsn,
    /// Live parts above `flushed` that the log holds, by end.
    pub held: Vec<HeldPart>,
    /// What was found damaged: the segment is to be rebuilt from its peers.
    pub damage: Option<String>,
}

/// Answer of [`Store::read_chain`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chain {
    /// Live batches in chain order.
    Batches(Vec<Batch>),
    /// The log no longer reaches back that far; it does to this position.
    Forgotten(Lsn),
}

/// Answer of [`Store::scan`]: key, version and content of pages; first key not looked at.
pub type ScanPage = (Vec<(PageKey, Lsn, Bytes)>, Option<PageKey>);

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Store {
    /// Creates an empty store in `dir`, which may not hold one.
    ///
    /// # Errors
    /// When there is a store, or the disk fails.
    pub fn create(
        disk: Arc<dyn Disk>,
        engine: Arc<dyn Engine>,
        dir: &Path,
        identity: Identity,
        options: Options,
    ) -> Result<Store, StoreError> {
        Store::create_with_keys(disk, engine, dir, identity, options, None)
    }

    /// [`Store::create`]; with master keys, the store is encrypted.
    ///
    /// # Errors
    /// The same.
    pub fn create_with_keys(
        disk: Arc<dyn Disk>,
        engine: Arc<dyn Engine>,
        dir: &Path,
        identity: Identity,
        options: Options,
        masters: Option<&MasterKeys>,
    ) -> Result<Store, StoreError> {
        if Identity::load(&*disk, dir)?.is_some() {
            let what = dir.display();
            return Err(StoreError::Foreign(format!("{what} already contains a segment store")));
        }
        recipes::create_dir(&*disk, dir)?;
        for place in ["log", "seg"] {
            recipes::create_dir(&*disk, &dir.join(place))?;
        }
        identity.save(&*disk, dir)?;
        Store::open_with_keys(disk, engine, dir, identity, options, masters).map(|(store, _)| store)
    }

    /// Opens the store in `dir`: manifests, then the log's tail.
    ///
    /// # Errors
    /// When there is none, it belongs to another node, or it cannot be read at all.
    pub fn open(
        disk: Arc<dyn Disk>,
        engine: Arc<dyn Engine>,
        dir: &Path,
        identity: Identity,
        options: Options,
    ) -> Result<(Store, Vec<RestoredSegment>), StoreError> {
        Store::open_with_keys(disk, engine, dir, identity, options, None)
    }

    /// [`Store::open`]; with master keys, the store is encrypted from now on.
    ///
    /// # Errors
    /// Also when it is encrypted and the keys are missing or wrong. Nothing is changed then.
    pub fn open_with_keys(
        disk: Arc<dyn Disk>,
        engine: Arc<dyn Engine>,
        dir: &Path,
        identity: Identity,
        options: Options,
        masters: Option<&MasterKeys>,
    ) -> Result<(Store, Vec<RestoredSegment>), StoreError> {
        let found = Identity::load(&*disk, dir)?.ok_or_else(|| {
            StoreError::Foreign(format!("{} contains no segment store", dir.display()))
        })?;
        if found != identity {
            return Err(StoreError::Foreign(format!(
                "{} belongs to node {} of cluster {}, incarnation {}",
                dir.display(),
                found.node,
                found.cluster,
                found.incarnation
            )));
        }
        let incarnation = identity.incarnation;
        let keys = Arc::new(Keys::load(Arc::clone(&disk), dir, incarnation, masters)?);
        // Whoever wrote it may have been killed before its name was durable: see S16.
        disk.sync_dir(dir)?;
        reserve::release_for_opening(&*disk, dir, &options)?;
        identity.upgrade(&*disk, dir)?;
        let log_dir = dir.join("log");
        let seg_dir = dir.join("seg");
        let mut openings = recover::load_segments(&*disk, &seg_dir, &keys)?;
        let mut replayed =
            recover::replay_log(&*disk, &log_dir, &seg_dir, (incarnation, &keys), &mut openings)?;
        keys.ensure_all(&openings.keys().map(|id| id.volume).collect::<Vec<_>>())?;
        let (mut segments, mut restored) = (BTreeMap::new(), Vec::new());
        for (id, opening) in openings {
            let (segment, told) = opening.finish();
            // What has been lost stays so, whatever becomes of the log or the files that told. In a log with a newer
            // life nothing tells of it any more.
            if told.damage.is_some() {
                segment.commit(&*disk, None, |_| {})?;
                let noted = Noted::of(&segment.manifest()).entry();
                replayed.tail.ledger.insert(id, noted.payload);
            }
            segments.insert(id, Arc::new(segment));
            restored.push(told);
        }
        let bytes = options.log_file_bytes;
        let medium = (Arc::clone(&disk), Arc::clone(&keys));
        let log = Log::start(medium, log_dir, incarnation, bytes, replayed.tail)?;
        let store = Store {
            disk,
            engine,
            options,
            identity,
            keys,
            dir: dir.to_owned(),
            lives: log.lives(),
            log: Mutex::new(log),
            segments: RwLock::new(segments),
            poison: OnceLock::new(),
            work: Mutex::default(),
            next: Mutex::default(),
            counters: Counters::default(),
            leisure: Arc::default(),
            claims: Claims::default(),
            images: crate::image::Cache::default(),
            reserve: Reserve::default(),
            copied_until: AtomicU64::new(0),
            has_lagging_peers: AtomicBool::new(false),
            known_damage: Mutex::default(),
        };
        recipes::remove_all(&*store.disk, &store.log_dir(), &replayed.unreadable)?;
        Ok((store, restored))
    }

    /// The newest life of the log in `dir`, without opening the store; none when that cannot be told. Lives
    /// only ascend: a disk whose newest is older than one seen before is an earlier copy, put back. What
    /// is told is durable: the newest life's header is written again.
    ///
    /// # Errors
    /// When the directory cannot be read, or the header not be written.
    pub fn life_found(
        disk: &dyn Disk,
        dir: &Path,
        identity: &Identity,
    ) -> Result<Option<u64>, StoreError> {
        Ok(crate::log::replay::newest_life(disk, &dir.join("log"), identity.incarnation)?)
    }

    /// The newest life of the log, which is durable. Waits for no append: a disk that hangs does not keep a
    /// node from saying that it lives.
    #[must_use]
    pub fn life(&self) -> u64 {
        self.lives.newest()
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(crate) fn segment(&self, id: SegmentId) -> Result<Arc<Segment>, StoreError> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        segments.get(&id).cloned().ok_or(StoreError::NoSegment(id))
    }

    pub(crate) fn all_segments(&self) -> Vec<Arc<Segment>> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        segments.values().cloned().collect()
    }

    /// Stops the store for good after a failed write.
    pub(crate) fn fatal(&self, error: &DiskError) -> StoreError {
        StoreError::Poisoned(self.poison.get_or_init(|| error.to_string()).clone())
    }

    /// The error of a write to a file that nothing refers to yet: when the disk is full, nothing is lost
    /// but that file. Anything else stops the store.
    pub(crate) fn unless_full(&self, error: &DiskError) -> StoreError {
        match error.kind {
            ErrorKind::Full => StoreError::Full(error.to_string()),
            _ => self.fatal(error),
        }
    }

    /// The same for an append.
    pub(crate) fn log_failed(&self, error: LogError) -> StoreError {
        match error {
            LogError::NoRoom(error) => StoreError::Full(error.to_string()),
            LogError::Failed(error) => self.fatal(&error),
        }
    }

    pub(crate) fn check(&self) -> Result<(), StoreError> {
        match self.poison.get() {
            Some(why) => Err(StoreError::Poisoned(why.clone())),
            None => Ok(()),
        }
    }

    /// Holds a segment from now on, durably; for one already held, replaces only its spec.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn add_segment(&self, spec: &SegmentSpec, state: &SegmentState) -> Result<(), StoreError> {
        self.check()?;
        let id = spec.segment;
        if let Ok(segment) = self.segment(id) {
            self.save(&segment, None, |manifest| manifest.spec = spec.clone())?;
            return Ok(());
        }
        let _key = self.keys.ensure(id.volume).map_err(|error| self.replaced(&error))?;
        let origin = lock(&self.log).position();
        let dir = self.dir.join("seg").join(dir_name(id));
        // Until it is noted, it is as if it had not been.
        recipes::create_dir(&*self.disk, &dir).map_err(|error| self.replaced(&error))?;
        let manifest = first_manifest(spec, state, origin);
        manifest.save(&*self.disk, &dir).map_err(|error| self.replaced(&error))?;
        self.note(Noted::of(&manifest).entry())?;
        let mut index = Index::new(state.clone(), Lsn::ZERO, Lsn::ZERO, Vec::new());
        (index.state_at, index.applied) = (origin, origin);
        let segment = Arc::new(Segment::new(id, dir, index, manifest));
        self.segments.write().unwrap_or_else(PoisonError::into_inner).insert(id, segment);
        Ok(())
    }

    /// The right to change file sets, in turn: who works without a pause would else take it again before those
    /// who wait.
    pub(crate) fn work(&self) -> MutexGuard<'_, Work> {
        let _next = lock(&self.next);
        lock(&self.work)
    }

    /// Forgets a segment and frees its space; nothing when it is not held.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn drop_segment(&self, id: SegmentId) -> Result<(), StoreError> {
        self.check()?;
        let fatal = |error: DiskError| self.fatal(&error);
        let mut work = self.work();
        let removed = self.segments.write().unwrap_or_else(PoisonError::into_inner).remove(&id);
        let Some(segment) = removed else { return Ok(()) };
        self.abandon_merge(&mut work, id)?;
        // Another segment of its name will give its files the same names.
        work.graveyard.retain(|(owner, _)| owner.id != id);
        work.mended.retain(|mended| mended.segment.id != id);
        // The log knows first, then the manifest goes: without it the rest is garbage. (Had the log no
        // room to know, an opening before its next life finds the segment gone, and thus not full.)
        self.note_soon(ledger::dropped(id))?;
        let dir = &segment.dir;
        recipes::remove_all(&*self.disk, dir, &[crate::manifest::NAME.to_owned()])
            .map_err(fatal)?;
        let names = self.disk.list(dir).map_err(fatal)?;
        recipes::remove_all(&*self.disk, dir, &names).map_err(fatal)?;
        self.disk.remove_dir(dir).map_err(fatal)?;
        self.disk.sync_dir(&self.dir.join("seg")).map_err(fatal)
    }

    /// Makes a segment's state and file set durable, then visible, and then noted in the log: an
    /// earlier directory is noticed from then on. Returns the files that are no longer part of it.
    pub(crate) fn save(
        &self,
        segment: &Segment,
        change: Option<NewFiles>,
        edit: impl FnOnce(&mut Manifest),
    ) -> Result<Vec<Arc<PageFile>>, StoreError> {
        let gone = segment.commit(&*self.disk, change, edit).map_err(|e| self.replaced(&e))?;
        let noted = Noted::of(&segment.manifest()); // its lock is not held while the log is written
        self.note_soon(noted.entry())?;
        Ok(gone)
    }

    /// The error of replacing a manifest or the identity: while the new one is written aside, a full disk costs nothing.
    pub(crate) fn replaced(&self, error: &DiskError) -> StoreError {
        match error.operation {
            Operation::Rename | Operation::SyncDir => self.fatal(error),
            _ => self.unless_full(error),
        }
    }

    /// Notes what is so already; without room for it, the next life of the log will begin with it.
    fn note_soon(&self, entry: Entry) -> Result<(), StoreError> {
        match self.note(entry.clone()) {
            Err(StoreError::Full(_)) => {
                lock(&self.log).note_later(entry);
                Ok(())
            }
            other => other,
        }
    }

    fn note(&self, entry: Entry) -> Result<(), StoreError> {
        let mut log = lock(&self.log);
        let (_, bytes) = log.append(&[entry]).map_err(|error| self.log_failed(error))?;
        self.counters.log_bytes_written.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Says that somebody is committing: background writes leave the disk to the log for a while (S20).
    pub fn note_commit(&self) {
        self.leisure.note_commit();
    }

    /// Tells marks that came without a persisted batch: what may be flushed and folded. They count
    /// only once the report's history is persisted here.
    pub fn advance(&self, segment: SegmentId, report: &SegmentReport) {
        if let Ok(segment) = self.segment(segment) {
            let epoch = report.history.last_epoch();
            let mut index = segment.write();
            index.advance_under(epoch, report.vdl, report.low_water, report.watermark);
        }
    }

    /// The page's newest version at or below the read point. The caller has checked that the
    /// segment is complete to there.
    #[must_use]
    pub fn read_page(&self, segment: SegmentId, key: &PageKey, read_point: Lsn) -> PageAnswer {
        self.answer(segment, key, read_point)
    }

    /// End of the newest record that changed the page; `None` where no version exists.
    ///
    /// # Errors
    /// Forgotten, damaged, or no such segment.
    pub fn read_version(
        &self,
        segment: SegmentId,
        key: &PageKey,
        read_point: Lsn,
    ) -> Result<Option<Lsn>, StoreError> {
        self.version(segment, key, read_point)
    }

    /// Pages that exist in `from..to`, in key order, up to about `bytes_max`, and the first key not
    /// looked at (`None` at the end of the range).
    ///
    /// # Errors
    /// Forgotten, damaged, or no such segment.
    pub fn scan(
        &self,
        segment: SegmentId,
        from: &PageKey,
        to: &PageKey,
        read_point: Lsn,
        bytes_max: usize,
    ) -> Result<ScanPage, StoreError> {
        self.pages_between(segment, (from, to), read_point, bytes_max)
    }

    /// Live batches that hold the parts with ends in `(after, upto]`, up to about `bytes_max` (at
    /// least one batch), without gap. The first may begin before `after`.
    ///
    /// # Errors
    /// Damaged, or no such segment.
    pub fn read_chain(
        &self,
        segment: SegmentId,
        after: Lsn,
        upto: Lsn,
        bytes_max: usize,
    ) -> Result<Chain, StoreError> {
        self.chain(segment, after, upto, bytes_max)
    }

    /// Does one unit of background work (flush, recycle, merge, remove) and says whether there may
    /// be more. For a low-priority thread, while appends and reads go on.
    ///
    /// # Errors
    /// Poisoned.
    pub fn background(&self) -> Result<bool, StoreError> {
        self.check()?;
        self.work_unit(&mut self.work())
    }

    /// Whether background work, or what peers are to bring, is so far behind that appending should wait for
    /// it: memory and log have no other bound.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_outrun()
    }

    /// Whether parts that wait here could go to page files if peers sent those before them. While files are copied
    /// from a peer they could not.
    #[must_use]
    pub fn is_severed(&self, id: SegmentId) -> bool {
        let severed = |segment: Arc<Segment>| {
            let index = segment.read();
            !index.is_replaced() && index.waiting_for_peers() > 0
        };
        self.segment(id).is_ok_and(severed)
    }

    /// Flushes what may be flushed of one segment now, whatever its size.
    ///
    /// # Errors
    /// No such segment, or poisoned.
    pub fn flush_segment(&self, segment: SegmentId) -> Result<bool, StoreError> {
        self.check()?;
        let mut work = self.work();
        let segment = self.segment(segment)?;
        self.flush(&mut work, &segment)
    }

    /// Begins to check all that the store keeps, or only these segments' files, and the log.
    #[must_use]
    pub fn begin_scrub(&self, only: Option<&dyn Fn(SegmentId) -> bool>) -> Scrub {
        self.plan_scrub(only)
    }

    /// Checks about so many bytes more; false when all has been. Damage is remembered: it is not
    /// read, merged or copied from then on.
    ///
    /// # Errors
    /// Poisoned, when something damaged could not be written again.
    pub fn scrub(&self, scrub: &mut Scrub, bytes_max: u64) -> Result<bool, StoreError> {
        self.check()?;
        self.scrub_on(scrub, bytes_max)
    }

    /// Everything that is known to be damaged and not yet mended.
    #[must_use]
    pub fn damage(&self) -> Damage {
        self.survey_damage()
    }

    /// Begins to mend a segment that has damaged blocks, with pages from its peers; `None` when there
    /// is nothing to do, or a mend is under way.
    ///
    /// # Errors
    /// No such segment, or poisoned.
    pub fn begin_mend(&self, segment: SegmentId) -> Result<Option<Mend>, StoreError> {
        self.check()?;
        self.plan_mend(segment)
    }

    /// Has background work put the pages in place. If more was found damaged meanwhile, nothing comes
    /// of it, and the segment is to be mended again.
    ///
    /// # Errors
    /// When pages are still wanted, or poisoned.
    pub fn finish_mend(&self, mend: Mend) -> Result<(), StoreError> {
        self.check()?;
        self.end_mend(mend)
    }

    /// Gives a mend up.
    ///
    /// # Errors
    /// Poisoned.
    pub fn abandon_mend(&self, mend: Mend) -> Result<(), StoreError> {
        self.check()?;
        self.drop_mend(mend)
    }

    /// A segment's members, and where they were last known to be.
    ///
    /// # Errors
    /// No such segment.
    pub fn spec(&self, segment: SegmentId) -> Result<SegmentSpec, StoreError> {
        Ok(self.segment(segment)?.manifest().spec.clone())
    }

    /// Why the store is stopped, if it is.
    #[must_use]
    pub fn poisoned(&self) -> Option<String> {
        self.poison.get().cloned()
    }
}
