//! A loaded page is written once, a range of the base only for its own changes, and each segment has a job of its own
//! (S34 to S39).

use std::ops::Range;
use std::sync::{Arc, Barrier};

use bytes::Bytes;
use env::{Disk as _, MemDisk, Survive};
use segstore::{ClonePoint, LogEntry, Options, SegmentState, Store};
use types::{Engine, EngineError, Lsn, PageKey, SegmentId, Span, VolumeId};
use wire::{Change, PageAnswer};

use crate::common::*;

const CATALOG: Range<u64> = 0..600;
const TABLE: u64 = 100_000;
const INDEX: u64 = 200_000;
const LATER: Range<u64> = 300_000..300_600;
const LOADED: u64 = 6_000;

/// A database whose sizes are about those of a real one, divided by 32 like the page's.
struct Database {
    store: Store,
    model: Model,
    random: Random,
    /// The ends of the batches so far, and by how many of them the low-water mark lags.
    ends: Vec<Lsn>,
    lag: usize,
}

impl Database {
    fn new(lag: usize) -> Database {
        let options = Options {
            log_file_bytes: 256 << 10,
            log_retain_bytes: 4 << 20,
            flush_bytes: 384 << 10,
            flush_total_bytes: 1 << 20,
            base_bytes_min: 32 << 10,
            merge_step_bytes: 128 << 10,
            ..small()
        };
        let store = create(&MemDisk::new(), options);
        let mut database =
            Database { store, model: Model::new(), random: Random(1), ends: Vec::new(), lag };
        let put = |number| (vec![Change::Put(key(number), noise(number, PAGE))], Bytes::new());
        database.commit(CATALOG.chain(LATER).map(put).collect());
        database.rest();
        database
    }

    fn commit(&mut self, parts: Vec<(Vec<Change>, Bytes)>) {
        self.store.append(&[batch_entry(self.model.batch(parts))]).expect("appends");
        self.ends.push(self.model.tail());
        self.model.settle(self.ends.iter().rev().nth(self.lag).copied().unwrap_or_default());
        self.store.advance(SEGMENT, &self.model.report());
        work_off(&self.store);
    }

    /// One record for each of these pages, and one for the catalog.
    fn change(&mut self, pages: impl Iterator<Item = u64>) {
        let pages = pages.chain([self.random.below(CATALOG.end)]);
        let parts =
            pages.map(|page| (vec![apply(page)], dense_body(self.random.next(), 24))).collect();
        self.commit(parts);
    }

    fn rest(&mut self) -> u64 {
        self.model.settle(Lsn::MAX);
        self.store.advance(SEGMENT, &self.model.report());
        self.store.flush_segment(SEGMENT).expect("flushes");
        work_off(&self.store);
        self.store.stats().flushed_bytes + self.store.stats().merged_bytes
    }

    /// Bytes of page files that a job writes, per byte of the `pages` that it changes. It is told ranges of rows, of
    /// which twelve fill a page.
    fn cost<I: Iterator<Item = u64>>(&mut self, pages: u64, job: impl Fn(u64) -> I) -> f64 {
        let before = self.rest();
        for first in (0..LOADED * 12).step_by(240) {
            self.change((first..first + 240).flat_map(&job));
        }
        let written = self.rest() - before;
        for key in [7, TABLE, TABLE + LOADED / 2, TABLE + LOADED, INDEX + 99, LATER.start].map(key)
        {
            let page = |(version, bytes): (Lsn, Vec<u8>)| PageAnswer::Page {
                version,
                bytes: bytes.into(),
            };
            let expected = self.model.page(&key, Lsn::MAX).map_or(PageAnswer::Absent, page);
            assert_eq!(self.store.read_page(SEGMENT, &key, Lsn::MAX), expected);
        }
        // A page takes a tenth more in a file.
        written as f64 / (pages * PAGE as u64) as f64 / 1.1
    }
}

/// The cost of filling a table, of filling one with an index, and of updating all rows of that.
fn costs(lag: usize) -> [f64; 3] {
    let table = Database::new(lag).cost(LOADED, |row| [TABLE + row / 12].into_iter());
    let mut database = Database::new(lag);
    let indexed =
        database.cost(LOADED * 5 / 4, |row| [TABLE + row / 12, INDEX + row / 48].into_iter());
    let update = |row| [TABLE + row / 12, TABLE + LOADED + row / 12, INDEX + row / 48].into_iter();
    let updated = database.cost(LOADED * 9 / 4, update);
    let (stats, live) = (database.store.stats(), (LOADED * 9 / 4 + 1200) * PAGE as u64);
    assert!(
        stats.file_bytes < live * 3 / 2 && stats.files < 200,
        "{live} bytes are live: {stats:?}"
    );
    println!(
        "lag {lag}: {table:.2} {indexed:.2} {updated:.2}, {} files, {} of {live}",
        stats.files, stats.file_bytes
    );
    [table, indexed, updated]
}

#[test]
fn a_bulk_job_writes_each_page_about_once() {
    // The mark lags by half a flush in the first job, and by more than one in the last.
    let costs = costs(6);
    assert!(costs.iter().all(|cost| *cost < 1.3), "{costs:?}");
}

#[test]
fn behind_a_lagging_replica_a_bulk_job_writes_its_records_and_then_its_pages() {
    let costs = costs(80);
    assert!(costs.iter().all(|cost| *cost < 3.6), "{costs:?}");
}

#[test]
fn pages_that_one_record_fills_are_written_once_however_far_the_mark_lags() {
    let mut database = Database::new(usize::MAX);
    let before = database.rest();
    for first in (TABLE..TABLE + LOADED * 2).step_by(40) {
        let fill = |page| (vec![apply(page)], dense_body(page, PAGE));
        database.commit((first..first + 40).map(fill).collect());
    }
    let middle = database.ends[database.ends.len() / 2];
    for page in [TABLE + 9, TABLE + LOADED + 999].map(key) {
        let exists =
            matches!(database.store.read_page(SEGMENT, &page, middle), PageAnswer::Page { .. });
        assert_eq!(exists, database.model.page(&page, middle).is_some());
    }
    let cost = (database.rest() - before) as f64 / (LOADED * 2 * PAGE as u64) as f64 / 1.1;
    assert!(cost < 1.3, "{cost}");
}

#[test]
fn a_scan_gets_unchanged_pages_in_their_blocks_and_the_others_not() {
    let (store, model) = before_a_split(&MemDisk::new());
    let keys: Vec<PageKey> = (0..KEYS).map(key).collect();
    let read = store.read_packed(SEGMENT, &keys, Lsn::MAX);
    let built: Vec<usize> = (0..keys.len()).filter(|at| read.places[*at].is_none()).collect();
    for changed in [2, 20, 21, 22, 23, 24, 25, 50, 55] {
        assert!(built.contains(&changed), "{built:?}");
    }
    // A delta layer's filter may claim a few more.
    assert!(built.len() < 14 && read.blocks.len() < 32, "{built:?}, {}", read.blocks.len());
    model.check(&store, KEYS, &[Lsn::MAX]);
}

#[test]
fn scattered_updates_rewrite_only_the_table_that_they_change() {
    let mut database = Database::new(2);
    database.cost(LOADED, |row| [TABLE + row / 12, INDEX + row / 12].into_iter());
    let (before, mut random) = (database.rest(), Random(5));
    for _ in 0..60 {
        database.change((0..500).map(|_| TABLE + random.below(LOADED)));
        database.rest();
    }
    let cost = (database.rest() - before) as f64 / (60.0 * 500.0 * 36.0);
    println!("scattered: {cost:.2}");
    assert!(cost < 5.5, "{cost} bytes are written per byte of records");
}

fn commit(store: &Store, model: &mut Model, parts: Vec<(Vec<Change>, Bytes)>, mark: Lsn) {
    store.append(&[batch_entry(model.batch(parts))]).expect("appends");
    model.settle(mark);
    store.advance(SEGMENT, &model.report());
}

fn chains(pages: Range<u64>, parts: u64) -> Vec<(Vec<Change>, Bytes)> {
    pages.flat_map(|page| (0..parts).map(move |at| (vec![apply(page)], body(at, 20)))).collect()
}

#[test]
fn a_flush_waits_for_the_low_water_mark_unless_that_is_stuck() {
    let (store, mut model) = (create(&MemDisk::new(), small()), Model::new());
    commit(&store, &mut model, chains(0..5, 12), Lsn::ZERO);
    work_off(&store);
    let first = model.tail();
    commit(&store, &mut model, chains(4..5, 3), Lsn::ZERO);
    work_off(&store);
    let stats = store.stats();
    assert!(stats.flushes == 0 && stats.unflushed_bytes > small().flush_bytes, "{stats:?}");
    model.check(&store, 5, &[Lsn(first.0 / 2), Lsn::MAX]);
    commit(&store, &mut model, chains(4..5, 1), first);
    work_off(&store);
    let stats = store.stats();
    assert_eq!((stats.flushes, stats.merges, stats.images, stats.deltas), (1, 0, 5, 0));
    for _ in 0..30 {
        commit(&store, &mut model, chains(0..2, 9), first);
        work_off(&store);
        assert!(store.stats().unflushed_bytes < 2 * small().flush_bytes, "{:?}", store.stats());
    }
    model.check(&store, 5, &[first, Lsn::MAX]);
}

const KEYS: u64 = 60;

fn by_hand() -> Options {
    Options { flush_bytes: 1 << 30, base_bytes_min: 4 << 10, log_retain_bytes: 1 << 20, ..small() }
}

/// A base, a delta layer, and in memory dense changes in the middle of a base file, deletions and a stray change.
fn before_a_split(disk: &MemDisk) -> (Store, Model) {
    let (store, mut model) = (create(disk, by_hand()), Model::new());
    for parts in [chains(0..KEYS, 5), [chains(22..23, 1), chains(50..51, 1)].concat()] {
        commit(&store, &mut model, parts, Lsn::MAX);
        store.flush_segment(SEGMENT).expect("flushes");
        work_off(&store);
    }
    let delete =
        |from, to| vec![(vec![Change::Delete { from: key(from), to: key(to) }], Bytes::new())];
    let parts =
        [delete(25, 26), chains(20..25, 5), delete(23, 24), chains(55..56, 1), delete(2, 3)];
    commit(&store, &mut model, parts.concat(), Lsn::MAX);
    (store, model)
}

#[test]
fn a_crash_at_any_sync_point_of_a_range_split_and_of_what_follows_loses_nothing() {
    for point in 0.. {
        let disk = MemDisk::new();
        let (store, model) = before_a_split(&disk);
        disk.freeze_at(disk.sync_points() + point);
        // The refused export has the slices merged.
        let is_split = store.flush_segment(SEGMENT).is_ok() && store.export_as_v5(SEGMENT).is_err();
        while store.background().unwrap_or(false) {}
        let random = (0..seeds(2, 50)).map(Survive::Random);
        for survive in random.chain([Survive::Nothing, Survive::Everything]) {
            let (store, restored) = open(&disk.crash(survive), by_hand()).expect("opens");
            assert_eq!(restored[0].damage, None);
            model.check(&store, KEYS, &[Lsn::MAX]);
            store.advance(SEGMENT, &model.report());
            store.flush_segment(SEGMENT).expect("flushes");
            work_off(&store);
            model.check(&store, KEYS, &[Lsn::MAX]);
            store.verify(SEGMENT).expect("whole");
        }
        if !disk.is_frozen() {
            assert!(is_split && point > 12, "{point} sync points");
            break;
        }
    }
}

#[test]
fn slices_are_cloned_and_copied_with_their_file_once_and_made_whole_for_an_older_peer() {
    let disk = MemDisk::new();
    let (store, model) = before_a_split(&disk);
    store.flush_segment(SEGMENT).expect("flushes");
    let copy = |export: segstore::Export| {
        let disk = MemDisk::new();
        let peer = try_create(&disk, by_hand()).expect("creates");
        peer.add_segment(&spec(SEGMENT), &SegmentState::default()).expect("adds");
        install(&export, &peer).expect("copies");
        let (peer, _) = open(&disk, by_hand()).expect("opens");
        model.check(&peer, KEYS, &[Lsn::MAX]);
        assert_eq!(peer.stats().file_bytes, store.stats().file_bytes);
    };
    copy(store.export(SEGMENT).expect("exports"));
    let child = SegmentId { volume: VolumeId(9), ..SEGMENT };
    let point = ClonePoint { at: model.vdl, epoch: model.epoch(), watermark: 0 };
    let limit = store.limit_flushes(SEGMENT, model.vdl.end).expect("held");
    store.seed_clone(&spec(child), &limit, point).expect("clones").expect("at once");
    let all =
        |id| store.scan(id, &PageKey::MIN, &PageKey::MAX, Lsn::MAX, usize::MAX).expect("scans");
    assert_eq!(all(child), all(SEGMENT));
    assert_eq!(store.sharing(child).expect("held").shared_bytes * 2, store.stats().file_bytes);
    store.drop_segment(child).expect("drops");

    let refusal = store.export_as_v5(SEGMENT).err().expect("it has slices");
    assert!(refusal.to_string().contains("ask again"), "{refusal}");
    work_off(&store);
    let export = store.export_as_v5(SEGMENT).expect("exports");
    assert_eq!(export.manifest[7], 5);
    copy(export);
    let is_pages = |path: &std::path::Path| path.extension() == Some("pages".as_ref());
    let on_disk = disk.files().into_iter().filter(|(path, _)| is_pages(path));
    assert_eq!(on_disk.map(|(_, bytes)| bytes).sum::<u64>(), store.stats().file_bytes);
}

#[test]
fn freed_log_files_are_used_again() {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let store = create(
        &disk,
        Options { log_retain_bytes: 256 << 10, flush_total_bytes: 1 << 20, ..small() },
    );
    let mut newest = Vec::new();
    for round in 0..12 {
        // Ten log files fill before background work gets its turn.
        for _ in 0..40 {
            commit(&store, &mut model, vec![(vec![apply(1)], dense_body(round, 3500))], Lsn::MAX);
        }
        work_off(&store);
        newest.extend(disk.list(&dir().join("log")).expect("lists").pop());
    }
    assert_eq!(newest[6], newest[11], "{newest:?}");
}

/// [`Toy`], but it meets the test twice before it applies the body `[7]`.
struct Pausing(Barrier);

impl Engine for Pausing {
    fn apply(
        &self,
        key: &PageKey,
        page: &mut Vec<u8>,
        span: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        if body == [7] {
            self.0.wait();
            self.0.wait();
        }
        Toy.apply(key, page, span, body)
    }

    fn replaces(&self, key: &PageKey, body: &[u8]) -> bool {
        Toy.replaces(key, body)
    }

    fn describe(&self, key: &PageKey) -> String {
        Toy.describe(key)
    }
}

#[test]
fn a_long_flush_of_one_segment_does_not_hold_up_another() {
    let (disk, engine) = (MemDisk::new(), Arc::new(Pausing(Barrier::new(2))));
    disk.create_dir("node".as_ref()).expect("creates");
    let store =
        Store::create(Arc::new(disk), engine.clone(), dir(), identity(), small()).expect("creates");
    let fill = |id, last: &'static [u8]| {
        let mut model = Model::new();
        store.add_segment(&spec(id), &first_state()).expect("adds");
        let mut batch =
            model.batch([chains(0..9, 9), vec![(vec![apply(1)], last.into())]].concat());
        batch.header.segment = id;
        store.append(&[(id, LogEntry::Batch(batch))]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(id, &model.report());
    };
    fill(SEGMENT, &[7]);
    std::thread::scope(|scope| {
        scope.spawn(|| work_off(&store));
        engine.0.wait();
        fill(OTHER, &[8]);
        work_off(&store);
        let flushes = store.stats().flushes;
        engine.0.wait();
        assert_eq!(flushes, 1);
    });
    assert_eq!(store.stats().unflushed_bytes, 0);
}
