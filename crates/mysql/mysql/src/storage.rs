//! Reads from the volume: a writer's at the durable point, a replica's at its pin.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use daemon::CacheStats;
use innodb::Flavor;
use innodb::keys::{self, CHUNK_BYTES, Key};
use innodb::log::PageId;
use link::Party;
use registry::VolumeInfo;
use types::{GroupId, Lsn, PageKey, SegmentId, VolumeId};
use volume::{HedgedReader, NodeReader, ReadAt, ReadHold, Route, Standing, Standings, VolumeState};

use crate::activity::Activity;
use crate::catalog::{Catalog, FIRST_GROUP, lock};

/// Pages in one request.
const BATCH_PAGES: usize = 64;
/// A batch that fails is halved, down to this.
const SMALL_BATCH_PAGES: usize = 4;
/// Requests at once. Nodes build pages from their redo, and several share that work.
const READERS: usize = 4;
const RETRY_AFTER: Duration = Duration::from_millis(50);
const EXPLAIN_EVERY: Duration = Duration::from_secs(2);

/// Whether to give up waiting for storage.
pub type Stop<'a> = &'a (dyn Fn() -> bool + Sync);

/// Finds complete members for a reader that gets no acknowledgements.
pub struct Members {
    /// For reads as of pins, and for surveys, which must not delay those.
    cached: Standings,
    fresh: Standings,
    /// The highest durable point that a survey has found.
    durable: AtomicU64,
    pub volume: Mutex<VolumeInfo>,
}

impl Members {
    pub fn new(party: &Party, volume: VolumeInfo) -> Members {
        let [cached, fresh] = [party.clone(), party.clone()].map(Standings::new);
        Members { cached, fresh, durable: 0.into(), volume: Mutex::new(volume) }
    }

    /// How to read a group as of a durable position.
    fn route(&self, id: GroupId, at: Lsn, is_survey: bool) -> anyhow::Result<(Route, Standing)> {
        let volume = lock(&self.volume);
        let group = volume.groups.iter().find(|group| group.id == id.0);
        let members = &group.with_context(|| format!("group {id} is not known yet"))?.members;
        let mut readers: Vec<_> = members.iter().map(|of| (of.node, of.address.clone())).collect();
        let segment = SegmentId { volume: volume.id, group: id };
        drop(volume);
        let (standings, wanted) =
            if is_survey { (&self.fresh, Lsn::MAX) } else { (&self.cached, at) };
        let standing =
            standings.of(segment, &readers, wanted, || at).map_err(|why| anyhow!(why))?;
        readers.retain(|(node, _)| standing.readers.contains(node));
        Ok((
            Route {
                read_point: at,
                complete_to: standing.complete_to,
                readers,
                suspects: Vec::new(),
            },
            standing,
        ))
    }

    /// Asks the members of group 0 how far they are. The route is for `at`, which was durable before they were asked.
    pub fn survey(&self, at: Lsn) -> anyhow::Result<(Route, Standing)> {
        let (route, standing) = self.route(FIRST_GROUP, at, true)?;
        self.durable.fetch_max(standing.durable.0, Relaxed);
        Ok((route, standing))
    }

    pub fn durable(&self) -> Lsn {
        Lsn(self.durable.load(Relaxed))
    }
}

/// As of when pages are read.
pub enum View {
    Durable(Arc<VolumeState>),
    Pinned(Lsn, Arc<Members>),
}

pub struct Storage {
    volume: VolumeId,
    view: View,
    party: Party,
    reader: HedgedReader,
    pub catalog: Mutex<Catalog>,
    pub stats: Arc<CacheStats>,
}

impl Storage {
    /// With an empty catalog.
    pub fn new(volume: &VolumeInfo, view: View, party: Party, stats: Arc<CacheStats>) -> Storage {
        let counted = Arc::clone(&stats);
        let reader = HedgedReader::new(party.clone(), move || {
            counted.hedged.fetch_add(1, Relaxed);
        });
        let catalog = Mutex::new(Catalog::new(volume));
        Storage { volume: volume.id, view, party, reader, catalog, stats }
    }

    /// Reads the catalog.
    pub fn with_catalog(self) -> anyhow::Result<Storage> {
        self.scan(keys::catalog(), &mut |key, content| lock(&self.catalog).load(&key, &content))?;
        self.scan(keys::all_counters(), &mut |_, content| {
            lock(&self.catalog).load_counters(&content)
        })?;
        Ok(self)
    }

    fn route(&self, group: GroupId) -> anyhow::Result<Route> {
        match &self.view {
            View::Durable(state) => Ok(state.route(group)),
            View::Pinned(pin, members) => Ok(members.route(group, *pin, false)?.0),
        }
    }

    /// Keeps the routes that are given from now on readable. A replica's heartbeats do that for its pins.
    fn hold(&self) -> Option<ReadHold<'_>> {
        match &self.view {
            View::Durable(state) => Some(state.hold_reads()),
            View::Pinned(..) => None,
        }
    }

    /// How to read group 0.
    pub fn first_route(&self) -> anyhow::Result<Route> {
        self.route(FIRST_GROUP)
    }

    /// Reads keys of group 0, without waiting for storage.
    pub fn read_at(&self, route: &Route, keys: &[PageKey]) -> anyhow::Result<Vec<Option<Bytes>>> {
        if route.read_point == Lsn::ZERO {
            return Ok(vec![None; keys.len()]);
        }
        let segment = SegmentId { volume: self.volume, group: FIRST_GROUP };
        self.reader.pages(segment, route, keys).map_err(|why| anyhow!(why))
    }

    pub fn activity(&self) -> anyhow::Result<Activity> {
        let _hold = self.hold();
        self.activity_at(&self.first_route()?)
    }

    pub fn activity_at(&self, route: &Route) -> anyhow::Result<Activity> {
        Ok(Activity::decode(self.read_at(route, &[keys::activity()])?[0].as_deref()))
    }

    /// Reads a range of group 0 in key order, all as of one position.
    pub fn scan(
        &self,
        keys: Range<PageKey>,
        take: &mut dyn FnMut(PageKey, Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let _hold = self.hold();
        self.scan_at(&self.first_route()?, keys, take)
    }

    pub fn scan_at(
        &self,
        route: &Route,
        keys: Range<PageKey>,
        take: &mut dyn FnMut(PageKey, Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Route { read_point, complete_to, readers, .. } = route.clone();
        if read_point == Lsn::ZERO {
            return Ok(());
        }
        let segment = SegmentId { volume: self.volume, group: FIRST_GROUP };
        let nodes = readers.iter().map(|(node, _)| *node).collect();
        let at = ReadAt { segment, read_point, complete_to, readers: nodes };
        let mut reader = NodeReader::new(self.party.clone(), readers.into_iter().collect());
        reader.scan(&at, (keys.start, keys.end), &mut |key, _, content| take(key, content))
    }

    /// The places in `ids` of each group's pages.
    fn by_group(&self, ids: &[PageId]) -> BTreeMap<GroupId, Vec<usize>> {
        let (catalog, mut places) = (lock(&self.catalog), BTreeMap::<_, Vec<_>>::new());
        for (index, group) in ids.iter().map(|id| catalog.group_of(*id)).enumerate() {
            group.into_iter().for_each(|group| places.entry(group).or_default().push(index));
        }
        places
    }

    /// Where each page was last changed, without waiting for storage.
    pub fn versions(&self, ids: &[PageId]) -> anyhow::Result<Vec<Option<Lsn>>> {
        let (_hold, mut versions) = (self.hold(), vec![None; ids.len()]);
        for (group, places) in self.by_group(ids) {
            let keys: Vec<_> = places.iter().map(|at| Key::Page(ids[*at]).encode()).collect();
            let segment = SegmentId { volume: self.volume, group };
            let found = self.reader.versions(segment, &self.route(group)?, &keys);
            for (place, version) in places.into_iter().zip(found.map_err(|why| anyhow!(why))?) {
                versions[place] = version;
            }
        }
        Ok(versions)
    }

    /// Pages as the server would have written them: empty if free, `None` if no record has named them. Waits for
    /// storage until `stop` says otherwise.
    pub fn pages(&self, ids: &[PageId], stop: Stop<'_>) -> anyhow::Result<Vec<Option<Vec<u8>>>> {
        let by_group = self.by_group(ids);
        let flavor = lock(&self.catalog).flavor;
        let batches = by_group.iter().flat_map(|(group, indexes)| {
            indexes.chunks(BATCH_PAGES).map(move |batch| (*group, batch))
        });
        let batches: Vec<(GroupId, &[usize])> = batches.collect();
        let (next, pages) = (AtomicUsize::new(0), Mutex::new(vec![None; ids.len()]));
        let work = || -> anyhow::Result<()> {
            while let Some((group, batch)) = batches.get(next.fetch_add(1, Relaxed)) {
                let keys: Vec<_> = batch.iter().map(|at| Key::Page(ids[*at]).encode()).collect();
                for (index, page) in batch.iter().zip(self.read(*group, &keys, stop)?) {
                    let page = page.map(|page| sealed(flavor, ids[*index], &page)).transpose()?;
                    lock(&pages)[*index] = page;
                }
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let others: Vec<_> =
                (1..batches.len().min(READERS)).map(|_| scope.spawn(work)).collect();
            let join = |other: ScopedJoinHandle<'_, anyhow::Result<()>>| {
                other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            work().and(others.into_iter().try_for_each(join))
        })?;
        Ok(pages.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// A part of the file at `path`, with zeros for what it does not have. Waits for storage until `stop` says otherwise.
    pub fn file_bytes(
        &self,
        path: &[u8],
        range: Range<u64>,
        stop: Stop<'_>,
    ) -> anyhow::Result<Vec<u8>> {
        let (chunk, length) = (CHUNK_BYTES as u64, (range.end - range.start) as usize);
        let Some(file) = lock(&self.catalog).files.get(path).copied() else {
            return Ok(vec![0; length]);
        };
        let numbers =
            u32::try_from(range.start / chunk)?..u32::try_from(range.end.div_ceil(chunk))?;
        let keys: Vec<_> = numbers.map(|number| Key::Chunk(file, number).encode()).collect();
        let mut bytes = Vec::new();
        for batch in keys.chunks(BATCH_PAGES) {
            for content in self.read(FIRST_GROUP, batch, stop)? {
                let end = bytes.len() + CHUNK_BYTES;
                bytes.extend_from_slice(&content.unwrap_or_default());
                bytes.resize(end, 0);
            }
        }
        Ok(bytes[(range.start % chunk) as usize..][..length].to_vec())
    }

    fn read(
        &self,
        group: GroupId,
        keys: &[PageKey],
        stop: Stop<'_>,
    ) -> anyhow::Result<Vec<Option<Bytes>>> {
        let (segment, mut explained) = (SegmentId { volume: self.volume, group }, Instant::now());
        let read =
            |route: Route| self.reader.pages(segment, &route, keys).map_err(|why| anyhow!(why));
        loop {
            let hold = self.hold();
            let error = match self.route(group).and_then(read) {
                Ok(pages) => return Ok(pages),
                Err(error) => error.context(format!("cannot read pages from group {group}")),
            };
            drop(hold);
            if stop() {
                return Err(error);
            }
            if explained.elapsed() > EXPLAIN_EVERY {
                tracing::warn!(error = format!("{error:#}"), "a page read is waiting for storage");
                explained = Instant::now();
            }
            self.stats.retries.fetch_add(1, Relaxed);
            std::thread::sleep(RETRY_AFTER);
            // Busy nodes may need longer for so many pages than a read may take.
            if keys.len() > SMALL_BATCH_PAGES {
                let (first, second) = keys.split_at(keys.len() / 2);
                return Ok(
                    [self.read(group, first, stop)?, self.read(group, second, stop)?].concat()
                );
            }
        }
    }
}

fn sealed(flavor: Flavor, id: PageId, stored: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut page = stored.to_vec();
    if !page.is_empty() {
        flavor.seal(id, &mut page).with_context(|| format!("storage has a wrong {id:?}"))?;
    }
    Ok(page)
}
