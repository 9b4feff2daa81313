//! A full disk frees its own log: nothing here ever gives the store more space.

use env::{MemDisk, Survive};
use segstore::{Options, Store, StoreError};
use types::Lsn;
use wire::{Batch, Change};

use crate::common::*;

const KEYS: u64 = 40;
const FILE: u64 = 16 << 10;

/// The proportions of the defaults.
fn options() -> Options {
    Options { log_retain_bytes: 4 * FILE, reserve_bytes: 8 * FILE, ..small() }
}

fn put(model: &mut Model, page: u64) -> Batch {
    let put = Change::Put(key(page), vec![model.parts.len() as u8; 1000].into());
    model.batch(vec![(vec![put], bytes::Bytes::new())])
}

/// Background work until nothing is left that fits.
fn work(store: &Store) {
    for _ in 0..10_000 {
        match store.background() {
            Ok(true) => {}
            Ok(false) | Err(StoreError::Full(_)) => return,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("background work never ends");
}

/// Writes a page if there is space for it.
fn write(store: &Store, model: &mut Model, page: u64) -> bool {
    let before = model.clone();
    match store.append(&[batch_entry(put(model, page))]) {
        Ok(()) => {
            model.settle(Lsn::MAX);
            store.advance(SEGMENT, &model.report());
            true
        }
        Err(StoreError::Full(_)) => {
            *model = before;
            false
        }
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_disk_that_holds_the_live_pages_takes_overwrites_for_ever() {
    for files in [13, 16, 24] {
        for lagging in [true, false] {
            let disk = MemDisk::new();
            disk.set_capacity(Some(files * FILE));
            let (store, mut model) = (create(&disk, options()), Model::new());
            for number in 0..700 {
                if !write(&store, &mut model, number % KEYS) {
                    work(&store);
                    let written = write(&store, &mut model, number % KEYS);
                    assert!(written, "stuck at {number} on {files} files: {:?}", disk.files());
                } else if !lagging {
                    work(&store);
                }
            }
            model.check(&store, KEYS, &[Lsn::MAX]);
        }
    }
}

/// A long log of which nothing is flushed, with no spare file, on a disk that another program filled.
fn filled_by_another_program(options: Options) -> (MemDisk, Store, Model) {
    let disk = MemDisk::new();
    let (store, mut model) = (create(&disk, options), Model::new());
    work(&store);
    for number in 0..200 {
        assert!(write(&store, &mut model, number % 4));
    }
    disk.set_capacity(Some(disk.used_bytes()));
    (disk, store, model)
}

#[test]
fn a_disk_that_another_program_filled_frees_its_log() {
    let (_disk, store, mut model) =
        filled_by_another_program(Options { reserve_bytes: 0, ..options() });
    while write(&store, &mut model, 0) {}
    work(&store);
    assert!(!write(&store, &mut model, 0), "without a reserve it is stuck");

    let (_disk, store, mut model) = filled_by_another_program(options());
    while write(&store, &mut model, 0) {}
    let before = store.stats().log_bytes;
    work(&store);
    assert!(store.stats().log_bytes < before / 4, "{before} before: {:?}", store.stats());
    assert!(write(&store, &mut model, 0));
    model.check(&store, 4, &[Lsn::MAX]);
}

#[test]
fn a_store_that_crashes_while_it_frees_its_log_opens_on_the_full_disk_and_finishes() {
    for steps in 0.. {
        let (disk, store, mut model) = filled_by_another_program(options());
        let capacity = disk.used_bytes();
        while write(&store, &mut model, 0) {}
        let more = (0..steps).all(|_| store.background().expect("there is a reserve"));
        let left = disk.crash(Survive::Nothing);
        left.set_capacity(Some(capacity));
        let (again, restored) = open(&left, options()).expect("opens without more space");
        assert_eq!(restored[0].damage, None);
        model.check(&again, 4, &[Lsn::MAX]);
        again.advance(SEGMENT, &model.report());
        if !write(&again, &mut model, 1) {
            work(&again);
            assert!(write(&again, &mut model, 1), "stuck after {steps} steps: {:?}", left.files());
        }
        if !more {
            assert!(steps > 5, "only {steps} steps");
            return;
        }
    }
}

#[test]
fn live_pages_fill_the_disk_up_to_the_reserve_and_the_log_is_freed() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(24 * FILE));
    let (store, mut model) = (create(&disk, options()), Model::new());
    let mut pages = 0;
    loop {
        if !write(&store, &mut model, pages) {
            work(&store);
            if !write(&store, &mut model, pages) {
                break;
            }
        }
        pages += 1;
    }
    let stats = store.stats();
    assert!(stats.log_bytes <= 2 * FILE && pages * 1000 > 12 * FILE, "{pages} pages: {stats:?}");
    model.check(&store, pages, &[Lsn::MAX]);
}
