//! Full disks: nothing is lost, what can be freed is, and all goes on once there is room.

use env::{MemDisk, Survive};
use segstore::{Options, StoreError};
use types::Lsn;
use wire::Change;

use crate::common::*;

#[test]
fn a_full_disk_keeps_what_was_acknowledged_and_takes_more_when_there_is_room_again() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    let full_at = disk.used_bytes() + (40 << 10);
    disk.set_capacity(Some(full_at));
    let waiting = loop {
        let batch = model.batch(vec![(vec![apply(1)], body(model.next, 60))]);
        match store.append(&[batch_entry(batch.clone())]) {
            Ok(()) => assert!(model.parts.len() < 10_000),
            Err(StoreError::Full(why)) => {
                assert!(why.contains("the file system is full"), "{why}");
                break batch;
            }
            Err(error) => panic!("{error}"),
        }
    };
    let mut acknowledged = model.clone();
    acknowledged.parts.pop();
    for _ in 0..3 {
        let again = store.append(&[batch_entry(waiting.clone())]);
        assert!(matches!(again, Err(StoreError::Full(_))), "{again:?}");
        assert_eq!(store.poisoned(), None);
        acknowledged.check(&store, 3, &[acknowledged.tail()]);
        let left = disk.crash(Survive::Nothing);
        left.set_capacity(None);
        let (again, restored) = open(&left, small()).expect("opens");
        assert_eq!(
            (restored[0].held.len(), &restored[0].damage),
            (acknowledged.parts.len(), &None)
        );
        acknowledged.check(&again, 3, &[acknowledged.tail()]);
    }
    assert!(disk.used_bytes() <= full_at, "nothing is left of what did not fit");
    disk.set_capacity(None);
    store.append(&[batch_entry(waiting)]).expect("there is room again");
    for _ in 0..50 {
        one_more(&store, &mut model).expect("appends");
    }
    model.check(&store, 3, &[Lsn::MAX]);
}

/// Only a new life says which older ones may go, and there was no room for one of the usual length.
#[test]
fn a_disk_full_of_log_that_is_flushed_by_now_takes_more() {
    for left in (4..16).map(|left| left << 10) {
        let disk = MemDisk::new();
        let options = Options { log_retain_bytes: 0, ..small() };
        let (store, mut model) = (create(&disk, options.clone()), Model::new());
        disk.set_capacity(Some(disk.used_bytes() + 2 * options.log_file_bytes + left));
        let mut flushed;
        let waiting = loop {
            flushed = model.clone();
            let batch = model.batch(vec![(vec![apply(1)], body(model.next, 60))]);
            if store.append(&[batch_entry(batch.clone())]).is_err() {
                break batch;
            }
        };
        flushed.settle(Lsn::MAX);
        store.advance(SEGMENT, &flushed.report());
        while matches!(store.background(), Ok(true)) {}
        store.append(&[batch_entry(waiting)]).expect("the log has made room");
        work_off(&store);
        for _ in 0..1000 {
            one_more(&store, &mut model).expect("appends");
            model.settle(Lsn::MAX);
            store.advance(SEGMENT, &model.report());
            work_off(&store);
        }
        model.check(&store, 3, &[Lsn::MAX]);
    }
}

/// The simulator found it: older lives still said that the segment was held, and its directory was gone.
#[test]
fn a_drop_that_a_full_disk_did_not_let_the_log_know_is_known_from_the_next_life_on() {
    let disk = MemDisk::new();
    let (store, mut model) = (create(&disk, small()), Model::new());
    store.add_segment(&spec(OTHER), &first_state()).expect("adds");
    disk.set_capacity(Some(disk.used_bytes()));
    while one_more(&store, &mut model).is_ok() {}
    model.parts.pop();
    store.drop_segment(OTHER).expect("a full disk is made room on");
    let found = |disk: &MemDisk| {
        disk.set_capacity(None);
        let (_, restored) = open(disk, small()).expect("opens");
        restored.into_iter().map(|told| (told.spec.segment, told.damage.is_some())).collect()
    };
    let lost: Vec<_> = found(&disk.crash(Survive::Nothing));
    assert_eq!(lost.len(), 2, "{lost:?}");
    assert!(lost.contains(&(OTHER, true)), "what is not known to be dropped is gone: {lost:?}");
    disk.set_capacity(None);
    let life = store.life();
    one_more(&store, &mut model).expect("there is room again");
    assert_eq!(store.life(), life + 1);
    let held: Vec<_> = found(&disk.crash(Survive::Nothing));
    assert_eq!(held, [(SEGMENT, false)]);
}

/// Whatever the background work is at when the room ends, it gives up without a trace and goes on later.
#[test]
fn background_work_survives_a_full_disk_wherever_it_meets_it() {
    let (mut met, mut done) = (0, 0);
    for spare in (0..4000).step_by(50) {
        let disk = MemDisk::new();
        let store = create(&disk, small());
        let mut model = Model::new();
        for number in 0..60u64 {
            let parts = (0..4).map(|i| (vec![apply((number + i) % 9)], body(number, 60))).collect();
            store.append(&[batch_entry(model.batch(parts))]).expect("appends");
            if number % 6 == 5 && number < 50 {
                model.settle(Lsn::ZERO);
                store.advance(SEGMENT, &model.report());
                store.flush_segment(SEGMENT).expect("flushes");
            }
        }
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        disk.set_capacity(Some(disk.used_bytes() + spare));
        loop {
            match store.flush_segment(SEGMENT).and_then(|_| store.background()) {
                Ok(true) => {}
                Ok(false) => {
                    done += 1;
                    break;
                }
                Err(StoreError::Full(_)) => {
                    met += 1;
                    break;
                }
                Err(error) => panic!("{spare}: {error}"),
            }
        }
        model.check(&store, 9, &[Lsn::MAX]);
        let left = disk.crash(Survive::Nothing);
        left.set_capacity(None);
        let (again, restored) = open(&left, small()).expect("opens");
        assert_eq!(restored[0].damage, None);
        model.check(&again, 9, &[Lsn::MAX]);
        disk.set_capacity(None);
        // More has come since the flush that did not fit.
        for _ in 0..5 {
            one_more(&store, &mut model).expect("appends");
        }
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        store.flush_segment(SEGMENT).expect("flushes");
        work_off(&store);
        model.check(&store, 9, &[Lsn::MAX]);
        let seg = env::Disk::list(&disk, &dir().join("seg")).expect("lists").remove(0);
        let names = env::Disk::list(&disk, &dir().join("seg").join(seg)).expect("lists");
        let pages = names.iter().filter(|name| name.ends_with(".pages")).count();
        assert_eq!(pages as u64, store.stats().files, "no rubbish: {names:?}");
    }
    assert!(met > 20 && done > 5, "{met} {done}");
}

/// The flush that was due failed again and again, and kept the merge, whose files took the room, from going on.
#[test]
fn a_flush_that_is_due_on_a_full_disk_takes_the_room_of_the_merge_under_way() {
    flush_on_a_full_disk(small(), 0, 400..405);
    // So does what frees the log, which comes first once that is long.
    let overlong = Options { log_retain_bytes: 0, flush_total_bytes: 512, ..small() };
    flush_on_a_full_disk(overlong, 64 << 10, (5..35).map(|number| number * 90));
}

/// There is room for so much more log while these are written, and then for nothing.
fn flush_on_a_full_disk(options: Options, log_room: u64, numbers: impl Iterator<Item = u64>) {
    let disk = MemDisk::new();
    let (store, mut model) = (create(&disk, options), Model::new());
    let mut write = |number: u64, mark: Lsn| {
        let put = Change::Put(key(number % 90), noise(number, 1000));
        let batch = model.batch(vec![(vec![put], bytes::Bytes::new())]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(mark);
        store.advance(SEGMENT, &model.report());
    };
    let taken_by_merge = || {
        let is_page_file = |path: &std::path::Path| path.extension().is_some_and(|e| e == "pages");
        let files = disk.files().into_iter().filter(|(path, _)| is_page_file(path));
        files.map(|(_, bytes)| bytes).sum::<u64>() - store.stats().file_bytes
    };
    // Above the low-water mark, so that a merge has to follow.
    (0..399).for_each(|number| write(number, Lsn::ZERO));
    store.flush_segment(SEGMENT).expect("flushes");
    write(399, Lsn::MAX);
    while taken_by_merge() < 8 << 10 {
        assert!(store.background().expect("works"), "no merge was long enough");
    }
    let flushes = store.stats().flushes;
    disk.set_capacity(Some(disk.used_bytes() + log_room));
    numbers.for_each(|number| write(number, Lsn::MAX));
    disk.set_capacity(Some(disk.used_bytes()));
    for _ in 0..20 {
        store.background().expect("there is room for it");
        if store.stats().flushes > flushes {
            return;
        }
    }
    panic!("nothing was flushed");
}
