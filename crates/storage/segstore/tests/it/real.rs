//! The same on the machine's own file system.

use std::sync::Arc;

use env::RealDisk;
use segstore::{Options, Store};
use types::Lsn;
use wire::{Change, PageAnswer};

use crate::common::*;

#[test]
fn a_store_on_a_real_disk_comes_back_as_it_was() {
    let root = tempfile::tempdir().expect("temporary directory");
    let dir = root.path().join("store");
    let parts = || (Arc::new(RealDisk), Arc::new(Toy), identity());
    let options = Options { log_file_bytes: 64 << 10, log_retain_bytes: 192 << 10, ..small() };
    let mut model = Model::new();
    let (disk, engine, who) = parts();
    let mut store = Store::create(disk, engine, &dir, who, options.clone()).expect("creates");
    store.add_segment(&spec(SEGMENT), &first_state()).expect("adds");
    for round in 0..6u64 {
        for number in 0..40 {
            let mut random = Random(round * 100 + number);
            let parts =
                (0..5).map(|i| (vec![apply(random.below(30))], body(number * 5 + i, 80))).collect();
            let batch = model.batch(parts);
            store.append(&[batch_entry(batch)]).expect("appends");
            if number % 2 == 0 {
                model.settle(Lsn::MAX);
                store.advance(SEGMENT, &model.report());
                store.background().expect("works");
            }
        }
        model.check(&store, 30, &[Lsn::MAX]);
        drop(store);
        let (disk, engine, who) = parts();
        let (again, restored) =
            Store::open(disk, engine, &dir, who, options.clone()).expect("opens");
        let end = restored[0].held.last().map_or(restored[0].flushed, |p| p.meta.span.end);
        assert_eq!((end, &restored[0].damage), (model.tail(), &None));
        store = again;
        model.check(&store, 30, &[model.low_water, Lsn::MAX]);
    }
    work_off(&store);
    store.verify(SEGMENT).expect("whole");
    assert!(store.stats().files > 0);
}

#[test]
fn more_page_files_than_may_be_open_are_all_read_and_a_missing_one_is_damage() {
    const SEGMENTS: u32 = 600;
    // Syncs cost nothing there.
    let root = tempfile::tempdir_in("/dev/shm").expect("temporary directory");
    let dir = root.path().join("store");
    let options = Options { log_file_bytes: 1 << 20, ..small() };
    let store = Store::create(Arc::new(RealDisk), Arc::new(Toy), &dir, identity(), options.clone());
    let store = store.expect("creates");
    let id = |group| types::SegmentId { group: types::GroupId(group), ..SEGMENT };
    for group in 0..SEGMENTS {
        store.add_segment(&spec(id(group)), &first_state()).expect("adds");
        let mut model = Model::new();
        let mut batch =
            model.batch(vec![(vec![Change::Put(key(1), noise(group.into(), 99))], body(0, 9))]);
        batch.header.segment = id(group);
        store.append(&[(id(group), segstore::LogEntry::Batch(batch))]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(id(group), &model.report());
        assert!(store.flush_segment(id(group)).expect("flushes"));
    }
    let read_from = |store: &Store, first| {
        for group in first..SEGMENTS {
            let page = store.read_page(id(group), &key(1), Lsn::MAX);
            assert!(
                matches!(page, PageAnswer::Page { bytes, .. } if bytes == noise(group.into(), 99))
            );
        }
        let open = std::fs::read_dir("/proc/self/fd").expect("lists").flatten();
        let open = open.flat_map(|entry| std::fs::read_link(entry.path()));
        assert_eq!(open.filter(|path| path.starts_with(dir.join("seg"))).count(), 512);
    };
    read_from(&store, 0);
    drop(store);
    let (store, _) =
        Store::open(Arc::new(RealDisk), Arc::new(Toy), &dir, identity(), options).expect("opens");
    read_from(&store, 1);
    std::fs::remove_dir_all(dir.join(format!("seg/{}-0", SEGMENT.volume))).expect("removes");
    let page = store.read_page(id(0), &key(1), Lsn::MAX);
    assert!(matches!(page, PageAnswer::Failed(wire::Refusal::Damaged(_))), "{page:?}");
}
