//! An encrypted store: nothing readable on disk, wrong keys change nothing, rotation rewrites no data.

use std::sync::Arc;

use bytes::Bytes;
use encryption::MasterKeys;
use env::{Disk as _, MemDisk, Survive, recipes};
use segstore::{ClonePoint, RestoredSegment, Store, StoreError};
use types::{Lsn, SegmentId, VolumeId};
use wire::{Change, PageAnswer};

use crate::common::*;

const KEYS: u64 = 12;

fn create_with(disk: &MemDisk, masters: Option<&MasterKeys>) -> Store {
    disk.create_dir("node".as_ref()).expect("creates");
    let (disk, engine) = (Arc::new(disk.clone()), Arc::new(Toy));
    let store = Store::create_with_keys(disk, engine, dir(), identity(), small(), masters);
    let store = store.expect("creates");
    store.add_segment(&spec(SEGMENT), &first_state()).expect("adds");
    store
}

fn open_with(
    disk: &MemDisk,
    masters: Option<&MasterKeys>,
) -> Result<(Store, Vec<RestoredSegment>), StoreError> {
    let (disk, engine) = (Arc::new(disk.clone()), Arc::new(Toy));
    Store::open_with_keys(disk, engine, dir(), identity(), small(), masters)
}

/// Random, so that compression leaves it as it is.
fn marker(number: u64) -> Bytes {
    noise(number, 200)
}

/// Writes pages that are markers; some stay in the log only.
fn write(store: &Store, batches: u64) -> Model {
    let mut model = Model::new();
    for number in 0..batches {
        let put = Change::Put(key(number % KEYS), marker(number % KEYS));
        store
            .append(&[batch_entry(model.batch(vec![(vec![put], body(number, 9))]))])
            .expect("appends");
        if number + 3 < batches {
            model.settle(Lsn::MAX);
            store.advance(SEGMENT, &model.report());
        }
        work_off(store);
    }
    model
}

/// Whether some file with this extension has a piece of a marker.
fn leaks(disk: &MemDisk, extension: &str) -> bool {
    let piece = marker(1).slice(40..56);
    let files =
        contents(disk).into_iter().filter(|(path, _)| path.extension() == Some(extension.as_ref()));
    files.into_iter().any(|(_, content)| content.windows(16).any(|window| window == piece))
}

fn check(disk: &MemDisk, masters: &MasterKeys, model: &Model) -> Store {
    let (store, restored) = open_with(disk, Some(masters)).expect("opens");
    assert!(restored.iter().all(|segment| segment.damage.is_none()), "{restored:?}");
    model.check(&store, KEYS, &[Lsn::MAX]);
    store.verify(SEGMENT).expect("whole");
    store
}

#[test]
fn pages_and_log_are_readable_only_without_encryption() {
    for masters in [None, Some(MasterKeys::generate())] {
        let disk = MemDisk::new();
        let store = create_with(&disk, masters.as_ref());
        let model = write(&store, 150);
        assert_eq!([leaks(&disk, "log"), leaks(&disk, "pages")], [masters.is_none(); 2]);
        model.check_chain(&store, model.parts[140].1);
        masters.inspect(|masters| drop(check(&disk.crash(Survive::Nothing), masters, &model)));
    }
}

#[test]
fn a_wrong_or_missing_key_is_named_and_changes_nothing() {
    // With page files, and with nothing but the log.
    for batches in [60, 2] {
        let (disk, masters, wrong) =
            (MemDisk::new(), MasterKeys::generate(), MasterKeys::generate());
        let store = create_with(&disk, Some(&masters));
        let model = write(&store, batches);
        let refused = |disk: &MemDisk, masters: Option<&MasterKeys>, words: &str| {
            let before = contents(disk);
            let error = open_with(disk, masters).err().expect("is refused");
            assert!(matches!(&error, StoreError::Foreign(why) if why.contains(words)), "{error}");
            assert!(contents(disk) == before, "{error}, but files were changed");
        };
        let before = contents(&disk);
        assert!(store.set_master_keys(&wrong).is_err() && contents(&disk) == before);
        refused(&disk, None, "no master key is configured");
        refused(&disk, Some(&wrong), "wrong master key");

        let (lost, rotten) = (disk.crash(Survive::Everything), disk.crash(Survive::Everything));
        lost.remove(&dir().join("keys")).expect("removes");
        refused(&lost, Some(&masters), "is missing or lacks its key");
        refused(&lost, None, "is missing or lacks its key");
        rotten.flip(&dir().join("keys"), 30, 1).expect("flips");
        refused(&rotten, Some(&masters), "corrupt");

        // A running store still knows its keys.
        disk.flip(&dir().join("keys"), 30, 1).expect("flips");
        store.maintain_keys().expect("rewrites");
        check(&disk, &masters, &model);
    }
}

#[test]
fn rotation_changes_only_the_key_file_and_survives_a_crash_at_any_point() {
    let (disk, old) = (MemDisk::new(), MasterKeys::generate());
    let model = write(&create_with(&disk, Some(&old)), 60);
    let both = old.with_new_key().expect("room");
    let new = both.only_newest();
    let data = |disk: &MemDisk| {
        contents(disk).into_iter().filter(|(path, _)| !path.ends_with("keys")).collect::<Vec<_>>()
    };
    for point in 0.. {
        let disk = disk.crash(Survive::Everything);
        let (store, _) = open_with(&disk, Some(&old)).expect("opens");
        let before = data(&disk);
        disk.freeze_at(disk.sync_points() + point);
        if store.set_master_keys(&both).and_then(|()| store.set_master_keys(&new)).is_ok() {
            assert!(point >= 4 && data(&disk) == before);
            assert_eq!(store.encryption().master_keys, new.ids());
            assert!(open_with(&disk, Some(&old)).is_err(), "the old key still works");
            check(&disk.crash(Survive::Nothing), &new, &model);
            break;
        }
        for survive in [Survive::Nothing, Survive::Everything] {
            check(&disk.crash(survive), &both, &model);
        }
    }
    // A node that was down all along needs both keys once.
    assert!(open_with(&disk, Some(&new)).is_err());
    check(&disk, &both, &model);
    check(&disk, &new, &model);
}

#[test]
fn a_copy_needs_a_common_master_key_and_stays_encrypted() {
    let old = MasterKeys::generate();
    let both = old.with_new_key().expect("room");
    let source = create_with(&MemDisk::new(), Some(&both));
    let mut model = write(&source, 60);
    let export = source.export(SEGMENT).expect("exports");
    assert!(source.export_as_v4(SEGMENT).is_err());
    for masters in [None, Some(MasterKeys::generate())] {
        let error = install(&export, &create_with(&MemDisk::new(), masters.as_ref()));
        assert!(error.expect_err("is refused").to_string().contains("master key"));
    }
    let disk = MemDisk::new();
    let flushed = install(&export, &create_with(&disk, Some(&old))).expect("copies");
    model.parts.retain(|(_, _, part)| part.meta.span.end <= flushed);
    check(&disk.crash(Survive::Nothing), &old, &model);
    assert!(!leaks(&disk, "pages"));
}

#[test]
fn turning_encryption_on_rewrites_the_page_files() {
    let (disk, masters) = (MemDisk::new(), MasterKeys::generate());
    let model = write(&create_with(&disk, None), 100);
    let store = check(&disk, &masters, &model);
    assert!(store.encryption().unencrypted_bytes > 0 && leaks(&disk, "pages"));
    work_off(&store);
    assert!(store.encryption().unencrypted_bytes == 0 && !leaks(&disk, "pages"));
    check(&disk.crash(Survive::Nothing), &masters, &model);
}

#[test]
fn a_volume_that_leaves_takes_its_key_along_and_can_come_back() {
    let (disk, masters) = (MemDisk::new(), MasterKeys::generate());
    let store = create_with(&disk, Some(&masters));
    let bytes =
        || recipes::read_all(&disk, &dir().join("keys")).expect("reads").expect("is there").len();
    let one = bytes();
    let other = SegmentId { volume: VolumeId(8), ..SEGMENT };
    store.add_segment(&spec(other), &first_state()).expect("adds");
    write(&store, 30);
    store.maintain_keys().expect("works");
    assert!(bytes() > one);
    store.drop_segment(SEGMENT).expect("drops");
    work_off(&store);
    store.maintain_keys().expect("works");
    assert_eq!(bytes(), one);
    // The log still has entries under the key that is gone.
    open_with(&disk.crash(Survive::Nothing), Some(&masters)).expect("opens");
    store.add_segment(&spec(SEGMENT), &first_state()).expect("adds");
    let model = write(&store, 5);
    check(&disk.crash(Survive::Nothing), &masters, &model);
}

#[test]
fn a_clone_keeps_its_deleted_parents_key_and_can_be_copied() {
    let (disk, masters) = (MemDisk::new(), MasterKeys::generate());
    let store = create_with(&disk, Some(&masters));
    let mut model = write(&store, 60);
    model.settle(Lsn::MAX);
    store.advance(SEGMENT, &model.report());
    let point = ClonePoint { at: model.vdl, epoch: model.epoch(), watermark: model.next };
    let child = SegmentId { volume: VolumeId(8), ..SEGMENT };
    let limit = store.limit_flushes(SEGMENT, model.vdl.end).expect("held");
    store.seed_clone(&spec(child), &limit, point).expect("clones").expect("at once");
    drop(limit);
    store.drop_segment(SEGMENT).expect("drops");
    store.maintain_keys().expect("works");

    let (store, _) = open_with(&disk.crash(Survive::Nothing), Some(&masters)).expect("opens");
    let peer_disk = MemDisk::new();
    let peer = create_with(&peer_disk, Some(&masters));
    peer.drop_segment(SEGMENT).expect("drops");
    peer.maintain_keys().expect("works");
    peer.add_segment(&spec(child), &first_state()).expect("adds");
    let export = store.export(child).expect("exports");
    let mut install = peer.begin_install(child, &export.manifest).expect("begins");
    while let Some(want) = install.want() {
        peer.maintain_keys().expect("works");
        install
            .supply(&export.read(want.file, want.offset, want.length).expect("reads"))
            .expect("fits");
    }
    peer.finish_install(install).expect("installs");
    peer.maintain_keys().expect("works");
    let (peer, _) = open_with(&peer_disk.crash(Survive::Nothing), Some(&masters)).expect("opens");
    for store in [store, peer] {
        let page = store.read_page(child, &key(1), model.vdl.end);
        assert!(matches!(&page, PageAnswer::Page { bytes, .. } if *bytes == marker(1)), "{page:?}");
    }
}
