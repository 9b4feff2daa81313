//! Every structure on disk: a flipped bit is noticed, and never answered from.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use env::{Disk, MemDisk, Mode, Survive};
use segstore::{Chain, StoreError};
use types::Lsn;
use wire::{PageAnswer, Refusal};

use crate::common::*;

const KEYS: u64 = 9;

fn filled() -> (MemDisk, Model, Lsn) {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    let mut before_last = Lsn::ZERO;
    for number in 0..60 {
        before_last = model.tail();
        let mut random = Random(number);
        let parts =
            (0..3).map(|i| (vec![apply(random.below(KEYS))], body(number * 3 + i, 90))).collect();
        let batch = model.batch(parts);
        store.append(&[batch_entry(batch)]).expect("appends");
        if number % 10 == 9 && number < 50 {
            model.settle(Lsn(0));
            store.advance(SEGMENT, &model.report());
            store.flush_segment(SEGMENT).expect("flushes");
        }
    }
    (disk, model, before_last)
}

fn files(disk: &MemDisk, place: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for name in disk.list(place).expect("lists") {
        let path = place.join(name);
        match disk.list(&path) {
            Ok(_) => found.extend(files(disk, &path)),
            Err(_) => found.push(path),
        }
    }
    found
}

/// Whether damage was noticed; panics on a wrong answer.
fn noticed(disk: &MemDisk, model: &Model, before_last: Lsn) -> bool {
    let Ok((store, restored)) = open(disk, small()) else { return true };
    let told = &restored[0];
    if told.damage.is_some() {
        assert!(!told.state.full, "a damaged segment does not vote");
        return true;
    }
    let end = told.held.last().map_or(told.flushed, |part| part.meta.span.end);
    assert!(end >= before_last, "acknowledged parts are missing without a word");
    let mut noticed = store.verify(SEGMENT).is_err() || end < model.tail();
    for number in 0..KEYS {
        let key = key(number);
        match (store.read_page(SEGMENT, &key, end), model.page(&key, end)) {
            (PageAnswer::Failed(Refusal::Damaged(_)), _) => noticed = true,
            (PageAnswer::Page { version, bytes }, Some(page)) => {
                assert_eq!((version, bytes.to_vec()), page, "a wrong page");
            }
            (answer, page) => panic!("{answer:?} for {page:?}"),
        }
    }
    match store.read_chain(SEGMENT, Lsn::ZERO, end, usize::MAX) {
        Err(StoreError::Damaged { .. }) => noticed = true,
        Ok(Chain::Forgotten(_)) => {}
        Ok(Chain::Batches(batches)) => {
            let parts = batches.into_iter().flat_map(|batch| batch.parts);
            let expected = model.parts.iter().map(|(_, _, part)| part.clone());
            assert!(parts.zip(expected).all(|(a, b)| a == b), "a wrong chain");
        }
        Err(error) => panic!("{error}"),
    }
    noticed
}

#[test]
fn a_flipped_bit_is_noticed_wherever_it_is_and_never_served() {
    let (disk, model, before_last) = filled();
    let whole = disk.crash(Survive::Everything);
    assert!(!noticed(&whole, &model, before_last), "nothing is wrong yet");
    let mut random = Random(5);
    let (mut log, mut pages, mut manifests) = (0, 0, 0);
    for path in files(&disk, dir()) {
        let length = disk.open(&path, Mode::Read).and_then(|f| f.len()).expect("length");
        let name = path.to_string_lossy().into_owned();
        for _ in 0..250 {
            let flipped = disk.crash(Survive::Everything);
            flipped.flip(&path, random.below(length), 1 << random.below(8)).expect("flips");
            let seen = noticed(&flipped, &model, before_last);
            if name.ends_with(".pages") {
                assert!(seen, "every byte of a page file is checked");
                pages += 1;
            } else if name.ends_with("MANIFEST") {
                assert!(seen, "every byte of a manifest is checked");
                manifests += 1;
            } else {
                log += usize::from(seen);
            }
        }
    }
    // The rest of a log is padding, room, and what has moved to page files.
    assert!(log > 30 && pages > 0 && manifests > 0, "{log} {pages} {manifests}");
}

/// A node with terabytes of pages serves again as soon as it has read its log.
#[test]
fn an_opening_reads_no_page_file() {
    let (disk, _, _) = filled();
    let (_, before) = open(&disk, small()).expect("opens");
    for path in files(&disk, &dir().join("seg")) {
        let length = disk.open(&path, Mode::Read).and_then(|file| file.len()).expect("length");
        if path.extension().is_some_and(|kind| kind == "pages") {
            (0..length).for_each(|at| disk.flip(&path, at, 0xff).expect("flips"));
        }
    }
    let (store, after) = open(&disk, small()).expect("opens");
    assert_eq!((&after[0].damage, after[0].flushed), (&None, before[0].flushed));
    assert!(store.verify(SEGMENT).is_err(), "there is nothing left of them");
}

#[test]
fn a_lost_log_file_in_the_middle_is_damage() {
    let (disk, model, before_last) = filled();
    // Open twice, so that the newest life is an empty one and every other lies in the middle.
    drop(open(&disk, small()).expect("opens"));
    let found = |path: &PathBuf| {
        let disk = disk.crash(Survive::Everything);
        disk.remove(path).expect("removes");
        noticed(&disk, &model, before_last)
    };
    let logs = files(&disk, &dir().join("log"));
    assert!(logs.len() >= 3 && logs.iter().any(found));
}

#[test]
fn a_lost_log_file_is_missed_once() {
    let (disk, _, _) = filled();
    drop(open(&disk, small()).expect("opens"));
    let mut missed = 0;
    for path in files(&disk, &dir().join("log")) {
        let disk = disk.crash(Survive::Everything);
        disk.remove(&path).expect("removes");
        let told = |disk: &MemDisk| {
            let (store, restored) = open(disk, small()).expect("opens");
            work_off(&store);
            restored.into_iter().find_map(|segment| segment.damage)
        };
        missed += usize::from(told(&disk).is_some());
        assert_eq!(told(&disk), None, "the log no longer counts on {}", path.display());
    }
    assert!(missed > 0);
}

#[test]
fn a_lost_page_file_is_damage() {
    let (disk, _, _) = filled();
    let path =
        files(&disk, &dir().join("seg")).into_iter().find(|path| path.ends_with("00000001.pages"));
    disk.remove(&path.expect("a page file")).expect("removes");
    let (store, restored) = open(&disk, small()).expect("opens");
    let told = &restored[0];
    assert!(told.damage.is_some() && !told.state.full);
    assert_eq!(told.flushed, Lsn::ZERO, "without its files a segment begins again");
    assert!(matches!(store.export(SEGMENT), Err(StoreError::Damaged { .. })), "not copied from");
}

#[test]
fn a_store_is_not_opened_under_another_name() {
    let (disk, _, _) = filled();
    let mut other = identity();
    other.node = "b2".parse().expect("name");
    let opened = segstore::Store::open(
        std::sync::Arc::new(disk),
        std::sync::Arc::new(Toy),
        dir(),
        other,
        small(),
    );
    assert!(matches!(opened.map(|_| ()), Err(StoreError::Foreign(_))));
}

#[test]
fn a_segment_whose_manifest_is_damaged_goes_on_beside_its_old_files() {
    let (disk, mut model, _) = filled();
    let manifests = files(&disk, &dir().join("seg"));
    let manifest = manifests.iter().find(|path| path.ends_with("MANIFEST")).expect("a manifest");
    disk.flip(manifest, 40, 1).expect("flips");
    let (store, restored) = open(&disk, small()).expect("opens");
    assert!(restored[0].damage.is_some() && !restored[0].state.full);
    // What its log still has is enough to flush a file, whose name must not be one of the old ones.
    model.settle(Lsn(0));
    let state = segstore::SegmentState { full: false, ..model.state() };
    store.append(&[(SEGMENT, segstore::LogEntry::State(state))]).expect("appends");
    assert!(store.flush_segment(SEGMENT).expect("flushes"));
    work_off(&store);
    model.check(&store, KEYS, &[Lsn::MAX]);
    assert_eq!(store.poisoned(), None);
}

/// The first two sectors of each log file: its header, and the beginning of its first unit.
fn log_beginnings(disk: &MemDisk) -> BTreeMap<PathBuf, [u8; 1024]> {
    let beginning = |path: PathBuf| {
        let mut bytes = [0; 1024];
        disk.open(&path, Mode::Read).and_then(|file| file.read_at(0, &mut bytes)).expect("reads");
        (path, bytes)
    };
    files(disk, &dir().join("log")).into_iter().map(beginning).collect()
}

#[test]
fn a_newest_log_file_without_its_beginning_is_reported_and_never_replayed() {
    let write = |store: &segstore::Store, model: &mut Model| {
        let batch = model.batch(vec![(vec![apply(1)], body(1, 9))]);
        store.append(&[batch_entry(batch)]).expect("appends");
    };
    // After 400 writes, the files are recycled ones.
    for (writes, reopens) in [(5, false), (5, true), (400, false), (400, true)] {
        let (disk, mut model) = (MemDisk::new(), Model::new());
        let mut store = create(&disk, small());
        for _ in 0..writes {
            write(&store, &mut model);
            model.settle(Lsn(0));
            store.advance(SEGMENT, &model.report());
            work_off(&store);
        }
        let before = log_beginnings(&disk);
        let mut kept = model.tail();
        if reopens {
            store = open(&disk, small()).expect("opens").0;
        }
        while log_beginnings(&disk) == before {
            kept = model.tail();
            write(&store, &mut model);
        }
        (0..5).for_each(|_| write(&store, &mut model));
        let disk = disk.crash(Survive::Everything);
        for (path, bytes) in &before {
            let file = disk.open(path, Mode::Write).expect("exists");
            file.write_at_durable(0, &[IoSlice::new(bytes)]).expect("writes");
        }
        for opening in 0..3 {
            let case = format!("{writes} writes, reopens: {reopens}, opening {opening}");
            let (_, restored) = open(&disk, small()).expect("opens");
            let told = &restored[0];
            assert!(told.damage.is_some() && !told.state.full, "{case}");
            assert!(told.held.iter().all(|part| part.meta.span.end <= kept), "{case}");
        }
        work_off(&open(&disk, small()).expect("opens").0);
        assert_eq!(open(&disk, small()).expect("opens").1[0].damage, None, "the gap is retired");
    }
}
