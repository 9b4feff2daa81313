//! A clone shares its parent's page files, is independent of it, and is blank or complete after any crash (S22).

use std::io::IoSlice;

use env::{Disk as _, MemDisk, Mode, Survive};
use segstore::{ClonePoint, LogEntry, Seeded, SegmentState, Store, StoreError};
use types::{Lsn, SegmentId, VolumeId};

use crate::common::*;

const KEYS: u64 = 30;
const PARENT: SegmentId = SegmentId { volume: VolumeId(1), ..SEGMENT };
const CHILD: SegmentId = SegmentId { volume: VolumeId(2), ..SEGMENT };

/// Commits some batches to a segment, with background work between them.
fn write(store: &Store, id: SegmentId, model: &mut Model, batches: u64) {
    for _ in 0..batches {
        let mut random = Random(model.next);
        let part = |_| (vec![apply(random.below(KEYS))], body(random.next(), 90));
        let mut batch = model.batch((0..4).map(part).collect());
        batch.header.segment = id;
        store.append(&[(id, LogEntry::Batch(batch))]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(id, &model.report());
        work_off(store);
    }
}

fn parent(disk: &MemDisk) -> (Store, Model) {
    let (store, mut model) = (try_create(disk, small()).expect("creates"), Model::new());
    store.add_segment(&spec(PARENT), &first_state()).expect("adds");
    write(&store, PARENT, &mut model, 43);
    (store, model)
}

fn point(model: &Model) -> ClonePoint {
    ClonePoint { at: model.vdl, epoch: model.epoch(), watermark: model.next }
}

fn clone(
    store: &Store,
    (from, to): (SegmentId, SegmentId),
    model: &Model,
) -> Result<Option<Seeded>, StoreError> {
    store.seed_clone(&spec(to), &store.limit_flushes(from, model.vdl.end)?, point(model))
}

fn open_epoch(store: &Store, id: SegmentId, model: &mut Model) {
    store.append(&[(id, LogEntry::State(model.reopen()))]).expect("appends");
}

#[test]
fn a_clone_of_a_clone_under_writes_copies_nothing_and_outlives_both() {
    let disk = MemDisk::new();
    let (store, mut model) = parent(&disk);
    let (limit, mut child) = (store.limit_flushes(PARENT, model.vdl.end), model.clone());
    write(&store, PARENT, &mut model, 20);
    let limit = limit.expect("held");
    store.seed_clone(&spec(CHILD), &limit, point(&child)).expect("cloned").expect("at once");
    let sharing = store.sharing(CHILD).expect("held");
    assert!(sharing.shared_bytes > 0 && sharing.private_bytes == 0, "{sharing:?}");
    drop(limit);
    open_epoch(&store, CHILD, &mut child);
    write(&store, CHILD, &mut child, 3);
    store.flush_segment(CHILD).expect("flushes");

    let used = disk.used_bytes();
    let seeded = clone(&store, (CHILD, SEGMENT), &child).expect("cloned").expect("at once");
    let (sharing, written) = (store.sharing(SEGMENT).expect("held"), disk.used_bytes() - used);
    assert!(sharing.private_bytes == 0 && written < sharing.shared_bytes, "{written} {sharing:?}");
    assert_eq!((seeded.flushed, seeded.state.vdl), (child.tail(), child.vdl));
    let mut grandchild = child.clone();
    write(&store, CHILD, &mut child, 20);
    write(&store, PARENT, &mut model, 20);
    for id in [PARENT, CHILD] {
        store.drop_segment(id).expect("drops");
    }
    assert_eq!(store.sharing(SEGMENT).expect("held").shared_bytes, 0);
    let (store, _) = open(&disk.crash(Survive::Nothing), small()).expect("opens");
    grandchild.check(&store, KEYS, &[grandchild.vdl.end]);

    // A peer checks the files against the segment that wrote them.
    let peer = try_create(&MemDisk::new(), small()).expect("creates");
    peer.add_segment(&spec(SEGMENT), &SegmentState::default()).expect("adds");
    let export = store.export(SEGMENT).expect("exports");
    let mut install = peer.begin_install(SEGMENT, &export.manifest).expect("begins");
    while let Some(want) = install.want() {
        let bytes = export.read(want.file, want.offset, want.length).expect("reads");
        install.supply(&bytes).expect("fits");
    }
    peer.finish_install(install).expect("installs");
    grandchild.check(&peer, KEYS, &[grandchild.vdl.end]);

    open_epoch(&store, SEGMENT, &mut grandchild);
    write(&store, SEGMENT, &mut grandchild, 40);
    grandchild.check(&store, KEYS, &[grandchild.vdl.end]);
}

#[test]
fn a_clone_waits_for_a_lower_limit_and_is_refused_too_late_or_twice() {
    let (store, mut model) = parent(&MemDisk::new());
    let (early, pause) = (model.clone(), store.limit_flushes(PARENT, Lsn::ZERO).expect("held"));
    write(&store, PARENT, &mut model, 2);
    assert!(clone(&store, (PARENT, SEGMENT), &model).expect("no error").is_none());
    drop(pause);
    assert!(clone(&store, (PARENT, SEGMENT), &model).expect("cloned").is_some());
    model.check(&store, KEYS, &[model.vdl.end]);
    let refusal = |to, model| clone(&store, (PARENT, to), model).expect_err("refused").to_string();
    assert!(refusal(SEGMENT, &model).contains("already in use"));
    assert!(refusal(CHILD, &early).contains("reach beyond"));
}

#[test]
fn a_corrupt_shared_file_is_noticed_by_both_and_is_not_cloned_again() {
    let disk = MemDisk::new();
    let (store, model) = parent(&disk);
    clone(&store, (PARENT, SEGMENT), &model).expect("cloned").expect("at once");
    let file = dir().join(format!("seg/{}-{}/00000001.pages", SEGMENT.volume, SEGMENT.group));
    let file = disk.open(&file, Mode::Write).expect("exists");
    file.write_at_durable(3, &[IoSlice::new(b"rot")]).expect("writes");
    for id in [PARENT, SEGMENT] {
        assert!(matches!(store.verify(id), Err(StoreError::Damaged { .. })), "{id}");
    }
    assert!(matches!(clone(&store, (PARENT, CHILD), &model), Err(StoreError::Damaged { .. })));
}

#[test]
fn a_crash_at_any_sync_point_leaves_a_clone_absent_blank_or_complete() {
    let before = MemDisk::new();
    let (_, model) = parent(&before);
    let mut seen = [0; 3];
    for point in 0.. {
        let disk = before.crash(Survive::Everything);
        let (store, _) = open(&disk, small()).expect("opens");
        disk.freeze_at(disk.sync_points() + point);
        let is_done = clone(&store, (PARENT, SEGMENT), &model).is_ok();
        let random = (0..seeds(4, 100)).map(Survive::Random);
        for survive in random.chain([Survive::Nothing, Survive::Everything]) {
            let after = disk.crash(survive);
            let (store, restored) = open(&after, small()).expect("opens");
            assert!(restored.iter().all(|segment| segment.damage.is_none()), "{restored:?}");
            let full =
                restored.iter().find(|of| of.spec.segment == SEGMENT).map(|of| of.state.full);
            seen[full.map_or(0, |full| 1 + usize::from(full))] += 1;
            if full != Some(true) {
                assert!(!is_done, "a finished clone was lost");
                assert_eq!(store.sharing(PARENT).expect("held").shared_bytes, 0, "a link leaked");
                clone(&store, (PARENT, SEGMENT), &model).expect("cloned").expect("at once");
            }
            store.drop_segment(PARENT).expect("drops");
            model.check(&store, KEYS, &[model.vdl.end]);
        }
        if is_done {
            break;
        }
    }
    assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
}
