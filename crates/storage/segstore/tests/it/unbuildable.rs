//! A page that the engine cannot build harms only itself, is reported while it exists, and comes back with a corrected
//! engine (S11, S30).

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use env::{Disk as _, MemDisk, Survive};
use segstore::Store;
use types::unbuildable::{Marker, is_marker};
use types::{Engine, EngineError, Lsn, PAGE_BYTES_MAX, PageKey, Span};
use wire::{Change, PageAnswer};

use crate::common::*;

/// The first byte of a record that [`Faulty`] refuses, and [`Toy`] applies.
const REFUSED: u8 = 0xdd;
const KEYS: u64 = 6;
const BAD: u64 = 3;

/// [`Toy`], with or without a defect.
struct Faulty {
    is_corrected: bool,
}

impl Engine for Faulty {
    fn apply(
        &self,
        key: &PageKey,
        page: &mut Vec<u8>,
        span: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        if !self.is_corrected && body.first() == Some(&REFUSED) {
            page.fill(0);
            return Err(EngineError { key: key.to_string(), span, what: "a defect".to_owned() });
        }
        Toy.apply(key, page, span, body)
    }

    fn replaces(&self, key: &PageKey, body: &[u8]) -> bool {
        Toy.replaces(key, body)
    }

    fn isolates(&self, _: &PageKey) -> bool {
        true
    }

    fn describe(&self, key: &PageKey) -> String {
        key.to_string()
    }
}

fn faulty(disk: &MemDisk) -> Store {
    disk.create_dir(Path::new("node")).expect("a directory");
    let engine = Arc::new(Faulty { is_corrected: false });
    let store = Store::create(Arc::new(disk.clone()), engine, dir(), identity(), small());
    let store = store.expect("creates");
    store.add_segment(&spec(SEGMENT), &first_state()).expect("adds");
    store
}

fn corrected(disk: &MemDisk) -> Store {
    let (disk, engine) = (disk.crash(Survive::Everything), Faulty { is_corrected: true });
    Store::open(Arc::new(disk), Arc::new(engine), dir(), identity(), small()).expect("opens").0
}

/// Appends one durable record, and lets the stores flush and merge.
fn write(stores: &[&Store], model: &mut Model, change: Change, body: Bytes) {
    let batch = model.batch(vec![(vec![change], body)]);
    model.settle(Lsn::MAX);
    for store in stores {
        store.append(&[batch_entry(batch.clone())]).expect("appends");
        store.advance(SEGMENT, &model.report());
        work_off(store);
    }
}

fn starting_with(first: u8) -> Bytes {
    Bytes::from(vec![first; 40])
}

/// Many flushes and merges, before and after one refused record.
fn load(stores: &[&Store]) -> Model {
    let mut model = Model::new();
    for number in 0..600 {
        if number == 200 {
            write(stores, &mut model, apply(BAD), starting_with(REFUSED));
        }
        write(stores, &mut model, apply(number % KEYS), body(number, 60));
    }
    model
}

fn content(store: &Store, number: u64) -> Bytes {
    match store.read_page(SEGMENT, &key(number), Lsn::MAX) {
        PageAnswer::Page { bytes, .. } => bytes,
        other => panic!("page {number} is {other:?}"),
    }
}

fn only_one_is_a_marker(store: &Store, model: &Model) {
    let scanned = scan(store, Lsn::MAX);
    assert_eq!(scanned.len() as u64, KEYS);
    for (number, (key, version, copied)) in (0..).zip(scanned) {
        let (expected_version, expected) = model.page(&key, Lsn::MAX).expect("exists");
        assert_eq!(version, expected_version);
        let served = content(store, number);
        if number == BAD {
            let marker = Marker::parse(&key, &copied).expect("a marker");
            assert_eq!((marker.reason, marker.summary()), ("a defect", served.to_vec()));
        } else {
            assert_eq!((&copied[..], &served[..]), (&expected[..], &expected[..]));
        }
    }
}

#[test]
fn it_is_reported_until_it_is_replaced_or_deleted() {
    let deletion = Change::Delete { from: key(BAD), to: key(BAD + 1) };
    for (change, first) in [(apply(BAD), 1), (deletion, 2)] {
        let store = faulty(&MemDisk::new());
        let mut model = load(&[&store]);
        let reported = store.unbuildable_pages();
        assert!(
            matches!(&reported[..], [page] if page.key == key(BAD) && page.error.contains("a defect")),
            "merges find it without a read: {reported:?}"
        );
        only_one_is_a_marker(&store, &model);
        assert!(store.stats().merges > 0 && store.damage().segments.is_empty());
        write(&[&store], &mut model, change, starting_with(first));
        assert_eq!(store.unbuildable_pages(), []);
        model.check(&store, KEYS, &[Lsn::MAX]);
    }
}

#[test]
fn a_corrected_engine_builds_it_from_the_files_and_from_a_copy() {
    let disk = MemDisk::new();
    let store = faulty(&disk);
    let mut model = load(&[&store]);
    model.check(&corrected(&disk), KEYS, &[Lsn::MAX]);

    // As a restore does.
    let (_, _, marker) = scan(&store, Lsn::MAX).swap_remove(BAD as usize);
    let mut copied = model.clone();
    write(&[&store], &mut copied, Change::Put(key(BAD), marker), body(0, 9));
    model.next = copied.next;
    model.batch(vec![(vec![apply(BAD)], body(1, 60))]);
    write(&[&store], &mut copied, apply(BAD), body(1, 60));
    assert!(is_marker(&key(BAD), &content(&store, BAD)));
    let (_, expected) = model.page(&key(BAD), Lsn::MAX).expect("exists");
    assert_eq!(content(&corrected(&disk), BAD), expected);
}

#[test]
fn damage_beside_it_is_repaired_from_a_peer() {
    let (disk, peer) = (MemDisk::new(), faulty(&MemDisk::new()));
    let store = faulty(&disk);
    let model = load(&[&store, &peer]);
    for (path, content) in contents(&disk) {
        if path.to_string_lossy().ends_with(".pages") {
            (0..content.len() as u64)
                .step_by(97)
                .for_each(|at| disk.flip(&path, at, 1).expect("flips"));
        }
    }
    let mut scrub = store.begin_scrub(None);
    while store.scrub(&mut scrub, 1024).expect("scrubs") {}
    let mut mend = store.begin_mend(SEGMENT).expect("begins").expect("is damaged");
    while let Some(keys) = mend.want() {
        let scanned = peer.scan(SEGMENT, &keys.start, &keys.end, Lsn::MAX, 900);
        let (pages, next) = scanned.expect("the peer's scan passes the page");
        mend.supply(pages, next).expect("is what was wanted");
    }
    store.finish_mend(mend).expect("is handed over");
    work_off(&store);
    assert_eq!(store.damage().segments, []);
    only_one_is_a_marker(&store, &model);
    model.check(&corrected(&disk), KEYS, &[Lsn::MAX]);
}

#[test]
fn its_records_take_bounded_space() {
    let disk = MemDisk::new();
    let store = faulty(&disk);
    let mut model = load(&[&store]);
    for number in 0..100 {
        write(&[&store], &mut model, apply(BAD), dense_body(number, PAGE_BYTES_MAX / 25));
    }
    only_one_is_a_marker(&store, &model);
    let bytes = store.stats().file_bytes;
    assert!(bytes < PAGE_BYTES_MAX as u64, "{bytes} bytes in page files");
    assert!(is_marker(&key(BAD), &content(&corrected(&disk), BAD)), "never a guess");
}

#[test]
fn a_marker_that_is_cut_or_changed_never_panics_and_never_builds_another_page() {
    let store = faulty(&MemDisk::new());
    let model = load(&[&store]);
    let (key, _, marker) = scan(&store, Lsn::MAX).swap_remove(BAD as usize);
    let (_, expected) = model.page(&key, Lsn::MAX).expect("exists");
    let build = |base: &[u8]| {
        let engine = Faulty { is_corrected: true };
        types::unbuildable::build(&engine, &key, base, std::iter::empty()).expect("isolated")
    };
    let mut random = Random(7);
    for _ in 0..500 {
        let at = random.below(marker.len() as u64) as usize;
        let built = build(&marker[..at]);
        assert!(built == expected || built == marker[..at], "cut at {at}");
        let mut changed = marker.to_vec();
        changed[at] ^= 1 << random.below(8);
        build(&changed);
    }
}
