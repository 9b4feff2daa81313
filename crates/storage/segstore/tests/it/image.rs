//! A lazily restored segment answers as the model does or refuses, whatever the object store and the disk do (S23).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use env::{MemDisk, Survive};
use segstore::image::IMAGE_RECORD;
use segstore::{ImageSource, LogEntry, NOT_DOWNLOADED, SegmentState, Store, StoreError};
use types::{Epoch, Lsn, PageKey};
use wire::{Change, PageAnswer, Part, PartMeta, Refusal};

use crate::common::*;

const OBJECTS: u64 = 10;
const PER_OBJECT: u64 = 8;
const KEYS: u64 = OBJECTS * PER_OBJECT;

/// An object is named by its number. Every third page does not exist, and none of object 4.
#[derive(Default)]
struct Bucket {
    is_down: AtomicBool,
}

impl ImageSource for Bucket {
    fn check(&self, _: &[u8]) -> Result<(), String> {
        if self.is_down.load(Relaxed) { Err("the bucket is down".to_owned()) } else { Ok(()) }
    }

    fn fetch(&self, object: &[u8]) -> Result<Vec<(PageKey, Bytes)>, String> {
        self.check(object)?;
        let first = u64::from(object[0]) * PER_OBJECT;
        let numbers = (first..first + PER_OBJECT).filter(|n| n % 3 != 1 && object != [4]);
        Ok(numbers.map(|number| (key(number), body(number, 400))).collect())
    }
}

fn objects() -> Vec<(PageKey, Bytes)> {
    (0..OBJECTS).map(|number| (key(number * PER_OBJECT), vec![number as u8].into())).collect()
}

/// The model of a segment with the image, in its first epoch.
fn model() -> Model {
    let pages = objects().into_iter().flat_map(|(_, of)| Bucket::default().fetch(&of).expect("up"));
    let changes = pages.map(|(key, page)| Change::Put(key, page)).collect();
    let meta = PartMeta { span: IMAGE_RECORD, prev: Lsn::ZERO, shared: Default::default() };
    let parts = vec![(Epoch(1), Lsn::ZERO, Part { meta, changes, body: Bytes::new() })];
    Model { parts, vdl: IMAGE_RECORD, ..Model::new() }
}

fn restored(disk: &MemDisk) -> (Store, Model) {
    let (store, mut model) = (try_create(disk, small()).expect("creates"), model());
    store.seed_image(&spec(SEGMENT), &objects()).expect("seeds");
    store.append(&[(SEGMENT, LogEntry::State(model.reopen()))]).expect("appends");
    (store, model)
}

fn write(store: &Store, model: &mut Model, random: &mut Random) {
    let part = |_| {
        let at = random.below(KEYS);
        let change = match random.below(40) {
            0 => Change::Delete { from: key(at), to: key(at + random.below(12) + 1) },
            1 | 2 => Change::Put(key(at), body(at, 50)),
            3..20 => apply(at % 5 * 16),
            _ => apply(at),
        };
        (vec![change], body(random.next(), 200))
    };
    let batch = model.batch((0..4).map(part).collect());
    store.append(&[batch_entry(batch)]).expect("appends");
    model.settle(Lsn::MAX);
    store.advance(SEGMENT, &model.report());
    work_off(store);
}

/// Without the bucket, every answer is right or a refusal; with it, all are right. Returns the refusals.
fn check(store: &Store, model: &Model) -> usize {
    let (at, mut refusals) = (model.vdl.end, 0);
    for key in (0..KEYS).map(key) {
        match store.read_page(SEGMENT, &key, at) {
            PageAnswer::Failed(Refusal::Malformed(why)) if why == NOT_DOWNLOADED => refusals += 1,
            PageAnswer::Page { version, bytes } => {
                assert_eq!(Some((version, bytes.to_vec())), model.page(&key, at));
            }
            other => assert_eq!((other, model.page(&key, at)), (PageAnswer::Absent, None)),
        }
    }
    for (first, _) in objects() {
        store.fetch(SEGMENT, &first, &Bucket::default()).expect("fetches");
    }
    model.check(store, KEYS, &[at]);
    store.verify(SEGMENT).expect("nothing counts as damage");
    refusals
}

#[test]
fn writes_go_on_and_reads_are_right_while_the_bucket_comes_and_goes() {
    for seed in 0..seeds(2, 50) {
        let (mut disk, bucket, mut random) = (MemDisk::new(), Bucket::default(), Random(seed));
        let (mut store, mut model) = restored(&disk);
        let mut refusals = 0;
        for round in 0..160 {
            write(&store, &mut model, &mut random);
            bucket.is_down.store(round < 100 || random.below(6) > 0, Relaxed);
            match store.download(SEGMENT, &bucket) {
                Ok(_) => {}
                Err(error) => assert_eq!(error.to_string(), "the bucket is down"),
            }
            if round % 40 == 19 {
                disk = disk.crash(Survive::Random(seed));
                store = open(&disk, small()).expect("opens").0;
                refusals += check(&store, &model);
                assert!(round > 100 || store.stats().files < 20, "uppers are merged meanwhile");
            }
        }
        while store.download(SEGMENT, &Bucket::default()).expect("downloads") {}
        assert!(store.downloading().is_empty() && refusals > 0);
        (0..30).for_each(|_| write(&store, &mut model, &mut random));
        assert_eq!(check(&store, &model), 0);
    }
}

#[test]
fn a_crash_at_any_sync_point_of_seeding_and_downloading_loses_nothing() {
    for point in 0.. {
        let disk = MemDisk::new();
        let store = try_create(&disk, small()).expect("creates");
        disk.freeze_at(disk.sync_points() + point);
        let is_seeded = store.seed_image(&spec(SEGMENT), &objects()).is_ok();
        while is_seeded && store.download(SEGMENT, &Bucket::default()).unwrap_or(false) {}
        let random = (0..seeds(2, 50)).map(Survive::Random);
        for survive in random.chain([Survive::Nothing, Survive::Everything]) {
            let (store, found) = open(&disk.crash(survive), small()).expect("opens");
            if !found.first().is_some_and(|segment| segment.state.full) {
                assert!(!is_seeded, "a seeded segment was lost");
                store.seed_image(&spec(SEGMENT), &objects()).expect("seeds");
            }
            check(&store, &model());
            while store.download(SEGMENT, &Bucket::default()).expect("downloads") {}
            assert!(store.downloading().is_empty());
            assert_eq!(check(&store, &model()), 0);
        }
        if !disk.is_frozen() {
            assert!(point > 20, "several files are downloaded");
            break;
        }
    }
}

#[test]
fn a_peer_that_copies_the_segment_goes_on_with_the_download() {
    let (store, mut model) = restored(&MemDisk::new());
    (0..20).for_each(|seed| write(&store, &mut model, &mut Random(seed)));
    store.download(SEGMENT, &Bucket::default()).expect("downloads");
    store.flush_segment(SEGMENT).expect("flushes");
    let peer = try_create(&MemDisk::new(), small()).expect("creates");
    peer.add_segment(&spec(SEGMENT), &SegmentState::default()).expect("adds");
    let export = store.export(SEGMENT).expect("exports");
    let mut install = peer.begin_install(SEGMENT, &export.manifest).expect("begins");
    while let Some(want) = install.want() {
        let bytes = export.read(want.file, want.offset, want.length).expect("reads");
        install.supply(&bytes).expect("fits");
    }
    peer.finish_install(install).expect("installs");
    assert!((1..OBJECTS).contains(&peer.remote_objects(SEGMENT)));
    while peer.download(SEGMENT, &Bucket::default()).expect("downloads") {}
    assert_eq!(check(&peer, &model), 0);
}

#[test]
fn ranges_out_of_order_and_an_object_with_other_pages_are_refused() {
    let (store, mut objects) = (try_create(&MemDisk::new(), small()).expect("creates"), objects());
    for bad in [&objects[1..], &[objects[0].clone(), objects[0].clone()]] {
        assert!(matches!(store.seed_image(&spec(SEGMENT), bad), Err(StoreError::Invalid(_))));
    }
    objects[0].1 = objects[1].1.clone();
    store.seed_image(&spec(SEGMENT), &objects).expect("seeds");
    let error = store.download(SEGMENT, &Bucket::default()).expect_err("refused");
    assert!(error.to_string().contains("has other pages"), "{error}");
}

#[test]
fn the_cache_keeps_no_more_objects_than_its_share_of_memory_holds() {
    // Three eighths of four times this hold five objects.
    let options = segstore::Options { flush_total_bytes: 8 << 10, ..small() };
    let (store, mut model) = (try_create(&MemDisk::new(), options).expect("creates"), model());
    store.seed_image(&spec(SEGMENT), &objects()).expect("seeds");
    store.append(&[(SEGMENT, LogEntry::State(model.reopen()))]).expect("appends");
    let is_cached = |key: &PageKey| {
        !matches!(store.read_page(SEGMENT, key, model.vdl.end), PageAnswer::Failed(_))
    };
    for (first, _) in objects() {
        store.fetch(SEGMENT, &first, &Bucket::default()).expect("fetches");
        assert!(is_cached(&first));
    }
    let cached: Vec<bool> = objects().iter().map(|(first, _)| is_cached(first)).collect();
    assert_eq!((&cached[..4], &cached[6..]), (&[false; 4][..], &[true; 4][..]));
}
