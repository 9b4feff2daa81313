//! Failing disks stop the store; endless work does not fill one.

use env::{MemDisk, Operation};
use segstore::{Options, StoreError};
use types::{GroupId, Lsn, SegmentId};
use wire::{Change, PageAnswer};

use crate::common::*;

#[test]
fn a_failed_write_or_sync_stops_the_store_for_good() {
    for operation in [Operation::Write, Operation::Sync, Operation::SyncDir] {
        let disk = MemDisk::new();
        let store = create(&disk, small());
        let mut model = Model::new();
        one_more(&store, &mut model).expect("appends");
        model.settle(Lsn::ZERO);
        store.advance(SEGMENT, &model.report());
        disk.set_failing(Some(operation));
        let failed = if operation == Operation::Write {
            one_more(&store, &mut model)
        } else {
            store.flush_segment(SEGMENT).map(|_| ())
        };
        assert!(matches!(failed, Err(StoreError::Poisoned(_))), "{operation}: {failed:?}");
        disk.set_failing(None);
        let again = one_more(&store, &mut model);
        assert!(matches!(again, Err(StoreError::Poisoned(_))), "never retried");
        assert!(matches!(store.background(), Err(StoreError::Poisoned(_))));
        assert!(store.poisoned().is_some());
        assert!(matches!(store.read_page(SEGMENT, &key(1), Lsn::MAX), PageAnswer::Page { .. }));
    }
}

#[test]
fn space_is_bounded_under_endless_updates_and_reads_stay_short() {
    let disk = MemDisk::new();
    let options = Options { log_retain_bytes: 64 << 10, ..small() };
    let store = create(&disk, options);
    let mut model = Model::new();
    let mut random = Random(3);
    let mut peak = 0;
    for round in 0..3000u64 {
        let parts =
            (0..8).map(|i| (vec![apply(random.below(20))], body(round * 8 + i, 60))).collect();
        let batch = model.batch(parts);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        // The model would apply everything from the beginning: it only needs the newest state here.
        while store.background().expect("works") {}
        if round > 300 {
            peak = peak.max(disk.used_bytes());
        }
        if round % 500 != 499 {
            continue;
        }
        model.check(&store, 20, &[Lsn::MAX]);
        let stats = store.stats();
        assert!(stats.files < 16, "{stats:?}");
        assert!(stats.merges > 0 && stats.engine_errors == 0);
    }
    // 20 pages of 256 bytes under 1.4 MB of parts.
    assert!(peak < 300 << 10, "{peak} bytes at the peak");
}

#[test]
fn what_one_volume_leaves_unfinished_does_not_keep_the_log_of_others() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    store.add_segment(&spec(OTHER), &first_state()).expect("adds");
    // More than half of a file, and never known durable.
    let mut left = Model::new();
    for number in 0..20 {
        let mut batch = left.batch(vec![(vec![apply(number)], body(number, 600))]);
        batch.header.segment = OTHER;
        store.append(&[(OTHER, segstore::LogEntry::Batch(batch))]).expect("appends");
    }
    let mut model = Model::new();
    for _ in 0..2000 {
        one_more(&store, &mut model).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    let stats = store.stats();
    assert!(stats.log_bytes_written > 1 << 20, "{stats:?}");
    assert!(stats.log_bytes < 160 << 10, "{stats:?}");
    drop(store);
    let (_, restored) = open(&disk, small()).expect("opens");
    let held =
        restored.iter().find(|segment| segment.spec.segment == OTHER).map(|other| other.held.len());
    assert_eq!(held, Some(20));
}

#[test]
fn the_log_is_let_go_of_though_flushes_are_always_due() {
    let disk = MemDisk::new();
    let options = Options { flush_total_bytes: 8 << 10, ..small() };
    let store = create(&disk, options);
    let ids = [3, 4, 5].map(|group| SegmentId { group: GroupId(group), ..SEGMENT });
    ids[1..].iter().for_each(|id| store.add_segment(&spec(*id), &first_state()).expect("adds"));
    let mut models = ids.map(|_| Model::new());
    for number in 0..500 {
        for (id, model) in ids.iter().zip(&mut models) {
            let mut batch = model.batch(vec![(vec![apply(number % 7)], body(number, 2000))]);
            batch.header.segment = *id;
            store.append(&[(*id, segstore::LogEntry::Batch(batch))]).expect("appends");
            model.settle(Lsn::MAX);
            store.advance(*id, &model.report());
        }
        // One of three is flushed before there is more for each.
        let flushes = store.stats().flushes;
        while store.stats().flushes == flushes && store.background().expect("works") {}
    }
    let stats = store.stats();
    assert!(stats.log_bytes < 160 << 10, "{stats:?}");
}

#[test]
fn deleted_pages_free_their_space() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    for number in 0..400 {
        let put = Change::Put(key(number), noise(number, 1000));
        let batch = model.batch(vec![(vec![put], bytes::Bytes::new())]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    let full = store.stats().file_bytes;
    assert!(full > 390_000, "{full}");
    let gone = Change::Delete { from: key(10), to: key(390) };
    let batch = model.batch(vec![(vec![gone], bytes::Bytes::new())]);
    store.append(&[batch_entry(batch)]).expect("appends");
    for number in 0..60 {
        let put = Change::Put(key(number % 5), vec![1; 500].into());
        let batch = model.batch(vec![(vec![put], bytes::Bytes::new())]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    let left = store.stats().file_bytes;
    assert!(left < full / 4, "{left} of {full} bytes are left");
    model.check(&store, 400, &[Lsn::MAX]);
}

#[test]
fn deletions_free_their_space_although_nothing_is_written_after_them() {
    let disk = MemDisk::new();
    let options = Options { flush_bytes: 64 << 10, log_retain_bytes: 1 << 20, ..small() };
    let store = create(&disk, options);
    let mut model = Model::new();
    let append = |model: &mut Model, change| {
        let batch = model.batch(vec![(vec![change], bytes::Bytes::new())]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    };
    for number in 0..400 {
        append(&mut model, Change::Put(key(number), noise(number, 1000)));
    }
    store.flush_segment(SEGMENT).expect("flushes");
    work_off(&store);
    let full = store.stats().file_bytes;
    assert!(full > 390_000, "{full}");
    append(&mut model, Change::Delete { from: key(10), to: key(390) });
    let left = store.stats();
    assert!(left.file_bytes < full / 10, "{} of {full} bytes are left", left.file_bytes);
    // What page files never held costs no flush when it goes.
    for number in 500..560 {
        append(&mut model, Change::Put(key(number), vec![1; 100].into()));
        append(&mut model, Change::Delete { from: key(number), to: key(number + 1) });
    }
    assert_eq!(store.stats().flushes, left.flushes);
    model.check(&store, 600, &[Lsn::MAX]);
}

#[test]
fn a_dropped_segment_leaves_nothing_and_may_come_again() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    for _ in 0..50 {
        one_more(&store, &mut model).expect("appends");
    }
    model.settle(Lsn::MAX);
    store.advance(SEGMENT, &model.report());
    work_off(&store);
    store.drop_segment(SEGMENT).expect("drops");
    assert!(matches!(one_more(&store, &mut model), Err(StoreError::NoSegment(_))));
    store.add_segment(&spec(SEGMENT), &first_state()).expect("adds");
    assert_eq!(store.read_page(SEGMENT, &key(1), Lsn::MAX), PageAnswer::Absent);
    let (store, restored) = open(&disk, small()).expect("opens");
    assert_eq!(restored.len(), 1);
    assert_eq!((restored[0].flushed, restored[0].held.len()), (Lsn::ZERO, 0), "of the new life");
    assert_eq!(store.read_page(SEGMENT, &key(1), Lsn::MAX), PageAnswer::Absent);
}

#[test]
fn many_segments_share_one_write() {
    let disk = MemDisk::new();
    // Room for the notes of all in one file.
    let options = Options { log_file_bytes: 64 << 10, ..small() };
    let store = create(&disk, options.clone());
    let ids: Vec<SegmentId> =
        (10..40).map(|group| SegmentId { group: GroupId(group), ..SEGMENT }).collect();
    let mut entries = Vec::new();
    for id in &ids {
        store.add_segment(&spec(*id), &first_state()).expect("adds");
        let mut batch = Model::new().batch(vec![(vec![apply(1)], body(1, 40))]);
        batch.header.segment = *id;
        entries.push((*id, segstore::LogEntry::Batch(batch)));
    }
    let before = disk.sync_points();
    store.append(&entries).expect("appends");
    assert_eq!(disk.sync_points() - before, 1, "one durable write for all");
    let (store, restored) = open(&disk, options).expect("opens");
    assert_eq!(restored.len(), 31);
    for id in ids {
        assert!(matches!(store.read_page(id, &key(1), Lsn::MAX), PageAnswer::Page { .. }));
    }
}

#[test]
fn an_entry_larger_than_a_log_file_is_kept() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    one_more(&store, &mut model).expect("appends");
    let batch = model.batch(vec![(vec![apply(2)], body(9, 50_000))]);
    store.append(&[batch_entry(batch)]).expect("appends");
    one_more(&store, &mut model).expect("appends");
    model.check(&store, 3, &[Lsn::MAX]);
    let (store, restored) = open(&disk, small()).expect("opens");
    assert_eq!((restored[0].held.len(), &restored[0].damage), (3, &None));
    model.check(&store, 3, &[Lsn::MAX]);
    model.check_chain(&store, Lsn::ZERO);
    model.settle(Lsn::MAX);
    store.advance(SEGMENT, &model.report());
    for _ in 0..2000 {
        one_more(&store, &mut model).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        store.background().expect("works");
    }
    work_off(&store);
    assert!(disk.used_bytes() < 200 << 10, "the large file is not kept: {}", disk.used_bytes());
}

#[test]
fn a_record_the_engine_refuses_is_never_skipped() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    for number in 0..100u64 {
        let mut content = body(number, 60).to_vec();
        if number == 30 {
            content[0] = 0xee;
        }
        let batch =
            model.batch(vec![(vec![apply(1)], content.into()), (vec![apply(2)], body(number, 30))]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    assert!(matches!(store.read_page(SEGMENT, &key(1), Lsn::MAX), PageAnswer::Failed(_)));
    assert!(matches!(store.read_page(SEGMENT, &key(2), Lsn::MAX), PageAnswer::Page { .. }));
    assert!(store.stats().engine_errors > 0);
    assert!(store.poisoned().is_none());
}

#[test]
fn while_a_part_is_missing_the_log_grows_and_later_shrinks() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    let missing = model.batch(vec![(vec![apply(1)], body(1, 60))]);
    for number in 0..600 {
        let batch = model.batch(vec![(vec![apply(number % 7)], body(number, 400))]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    let stats = store.stats();
    assert!(stats.log_bytes > 250_000, "nothing is lost: {stats:?}");
    assert!(stats.log_writes < 700, "batches are not copied again and again");
    assert_eq!(stats.flushes, 0);
    store.append(&[batch_entry(missing)]).expect("appends");
    store.advance(SEGMENT, &model.report());
    work_off(&store);
    let files = env::Disk::list(&disk, &dir().join("log")).expect("lists").len();
    assert!(files < 8, "{files} files are left, though nothing came after it");
    for number in 0..100 {
        let batch = model.batch(vec![(vec![apply(number % 7)], body(number, 400))]);
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    assert!(store.stats().log_bytes <= 64 << 10, "{:?}", store.stats());
    model.check(&store, 7, &[Lsn::MAX]);
}

#[test]
fn images_in_the_log_are_flushed_although_the_newest_part_waits() {
    let disk = MemDisk::new();
    let store = create(&disk, small());
    let mut model = Model::new();
    for number in 0..500u64 {
        // The durable point is always one part behind.
        model.settle(Lsn::MAX);
        let put = Change::Put(key(number % 30), noise(number, 1000));
        let batch = model.batch(vec![(vec![put], bytes::Bytes::new())]);
        store.append(&[batch_entry(batch)]).expect("appends");
        while store.background().expect("works") {}
        assert!(store.stats().unflushed_bytes < 16 << 10, "{:?}", store.stats());
    }
    assert!(store.stats().flushes < 400, "files are not one part long: {:?}", store.stats());
    model.check(&store, 30, &[Lsn::MAX]);
}

#[test]
fn what_background_work_could_have_flushed_and_has_not_is_told_and_nothing_else() {
    let store = create(&MemDisk::new(), small());
    let mut model = Model::new();
    let write = |model: &mut Model, batches: usize| {
        for _ in 0..batches {
            let parts = (0..8).map(|i| (vec![apply(i % 3)], body(i, 500))).collect();
            store.append(&[batch_entry(model.batch(parts))]).expect("appends");
        }
    };
    write(&mut model, 100);
    assert!(!store.is_behind(), "it waits for a durable point, which more would bring");
    model.settle(Lsn::ZERO);
    store.advance(SEGMENT, &model.report());
    assert!(store.is_behind());
    write(&mut model, 120);
    assert!(store.is_behind(), "what waits for a durable point takes memory, too");
    work_off(&store);
    assert!(!store.is_behind(), "the smaller part was flushed, and the rest needs more appends");
    model.settle(Lsn::ZERO);
    store.advance(SEGMENT, &model.report());
    assert!(store.is_behind());
    work_off(&store);
    assert!(!store.is_behind());
    model.check(&store, 3, &[Lsn::MAX]);
}

#[test]
fn what_a_clone_keeps_from_being_flushed_is_bounded() {
    let (store, mut model) = (create(&MemDisk::new(), small()), Model::new());
    let pause = store.limit_flushes(SEGMENT, Lsn::ZERO).expect("is held");
    for _ in 0..60 {
        let parts = (0..8).map(|i| (vec![apply(i % 3)], body(i, 500))).collect();
        store.append(&[batch_entry(model.batch(parts))]).expect("appends");
    }
    model.settle(Lsn::ZERO);
    store.advance(SEGMENT, &model.report());
    assert!(store.is_behind() && !store.is_flush_behind());
    drop(pause);
    work_off(&store);
    assert!(!store.is_behind());
}

#[test]
fn the_index_of_many_small_changes_counts_as_memory() {
    let (store, mut model) = (create(&MemDisk::new(), small()), Model::new());
    let mut pages = 0..;
    while !store.is_behind() {
        let parts = pages.by_ref().take(8).map(|page| (vec![apply(page)], body(page, 8))).collect();
        store.append(&[batch_entry(model.batch(parts))]).expect("appends");
        model.settle(Lsn::ZERO);
        store.advance(SEGMENT, &model.report());
    }
    assert!(store.stats().unflushed_bytes < 3 * small().flush_total_bytes, "{:?}", store.stats());
    work_off(&store);
    assert!(!store.is_behind());
}

/// Without a turn for merges while something is due to be flushed, each unit of work left one file more.
#[test]
fn files_do_not_pile_up_when_there_is_always_something_to_flush() {
    // Too few changes for the base.
    let store = create(&MemDisk::new(), Options { base_bytes_min: 1 << 20, ..small() });
    let (mut model, mut most) = (Model::new(), 0);
    for _ in 0..600 {
        let parts = (0..8).map(|i| (vec![apply(i % 5)], body(i, 500))).collect();
        store.append(&[batch_entry(model.batch(parts))]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        store.background().expect("works");
        most = most.max(store.stats().files);
    }
    assert!(most > 24 && most < 50, "{most} files");
    work_off(&store);
    model.check(&store, 5, &[Lsn::MAX]);
}

/// While a segment's files were copied, all that came for it stayed in memory without bound, and every other
/// segment was flushed for a few bytes at a time.
#[test]
fn what_waits_for_a_missing_part_is_bounded_and_makes_no_other_segment_due() {
    let store = create(&MemDisk::new(), small());
    store.add_segment(&spec(OTHER), &first_state()).expect("adds");
    let mut model = Model::new();
    let missing = model.batch(vec![(vec![apply(1)], body(1, 60))]);
    let write = |model: &mut Model, batches: usize| {
        for _ in 0..batches {
            let parts = (0..8).map(|i| (vec![apply(i % 3)], body(i, 500))).collect();
            store.append(&[batch_entry(model.batch(parts))]).expect("appends");
        }
        model.settle(Lsn::ZERO);
        store.advance(SEGMENT, &model.report());
    };
    write(&mut model, 40);
    assert!(!store.is_behind());
    let mut other = Model::new();
    let mut batch = other.batch(vec![(vec![apply(1)], body(1, 60))]);
    batch.header.segment = OTHER;
    store.append(&[(OTHER, segstore::LogEntry::Batch(batch))]).expect("appends");
    other.settle(Lsn::ZERO);
    store.advance(OTHER, &other.report());
    work_off(&store);
    assert_eq!(store.stats().flushes, 0);
    write(&mut model, 20);
    assert!(
        store.is_behind(),
        "peers bring what is missing, and more of this would only cost memory"
    );
    assert!(!store.is_flush_behind(), "peers may send");
    store.append(&[batch_entry(missing)]).expect("appends");
    assert!(store.is_flush_behind());
    work_off(&store);
    assert!(!store.is_behind());
    model.check(&store, 3, &[Lsn::MAX]);
}

#[test]
fn background_work_ends_however_small_the_logs_files_are() {
    for (file, retained) in [(1024, 0), (1024, 2048), (2048, 0), (2048, 2048)] {
        let options = Options { log_file_bytes: file, log_retain_bytes: retained, ..small() };
        for length in (0..2000).step_by(100) {
            let (store, mut model) = (create(&MemDisk::new(), options.clone()), Model::new());
            // Nothing says that it is durable, so it stays in the log; notes fill what comes after it.
            let batch = model.batch(vec![(vec![apply(1)], body(1, length))]);
            store.append(&[batch_entry(batch)]).expect("appends");
            (0..6).for_each(|_| store.add_segment(&spec(SEGMENT), &first_state()).expect("notes"));
            let works = |_: &u32| store.background().expect("works");
            assert!((0..200).take_while(works).count() < 200, "{file} {retained} {length}");
        }
    }
}

/// Counted by their bytes in the log, compressed batches would make an answer longer than a frame may be.
#[test]
fn the_chain_is_read_in_portions_of_uncompressed_bytes() {
    let store = create(&MemDisk::new(), small());
    let mut model = Model::new();
    for _ in 0..10 {
        let batch = model.batch(vec![(vec![apply(1)], vec![0; 100_000].into())]);
        let mut builder = wire::BatchBuilder::new(batch.header.base);
        batch.parts.iter().for_each(|part| builder.push(part));
        let packed = wire::PackedBatch::parse(builder.finish(&batch.header)).expect("parses");
        assert!(packed.encoded().len() < 1_000);
        store.append_packed(&[(SEGMENT, segstore::PackedEntry::Batch(packed))]).expect("appends");
    }
    let chain = store.read_chain(SEGMENT, Lsn::ZERO, Lsn::MAX, 250_000).expect("reads");
    assert!(matches!(&chain, segstore::Chain::Batches(batches) if batches.len() == 3));
    model.check_chain(&store, Lsn::ZERO);
}

#[test]
fn a_reader_that_follows_the_chain_reads_the_newest_batches_from_memory() {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let store = create(&disk, small());
    let append = |model: &mut Model, bytes| {
        let before = model.tail();
        let batch = model.batch(vec![(vec![apply(1)], body(before.0, bytes))]);
        store.append(&[batch_entry(batch)]).expect("appends");
        before
    };
    append(&mut model, 90);
    model.check_chain(&store, Lsn::ZERO);
    let ends: Vec<Lsn> = (0..200).map(|_| append(&mut model, 20)).collect();
    disk.set_failing(Some(Operation::Read));
    model.check_chain(&store, ends[190]);
    assert!(store.read_chain(SEGMENT, ends[0], Lsn::MAX, 1).is_err(), "only the newest are kept");
}
