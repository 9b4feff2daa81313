//! Encrypted backups in a directory: what is readable, wrong keys, corruption and rotation.

use std::path::{Path, PathBuf};

use backup::bucket::{Bucket as _, Hazards, Store, rewrap, stored_keys};
use backup::{Index, Location};
use bytes::Bytes;
use encryption::{KeySource, MasterKeys};
use types::VolumeId;

const VOLUME: VolumeId = VolumeId(7);
const ROW: Bytes = Bytes::from_static(b"a row of a table");

fn name(folder: &str) -> String {
    format!("volumes/{VOLUME}/{folder}/1")
}

fn file(dir: &Path, folder: &str) -> PathBuf {
    dir.join("bucket").join(name(folder))
}

fn store(dir: &Path, masters: Option<&MasterKeys>) -> Store {
    let source = masters.map(|masters| {
        let path = dir.join(format!("{:?}", masters.ids()));
        if !path.exists() {
            encryption::source::create_file(&path, masters).expect("creates");
        }
        KeySource::File(path)
    });
    Store::create(&Location::Directory(dir.join("bucket"))).expect("opens").with_master_keys(source)
}

fn error<T: std::fmt::Debug>(outcome: anyhow::Result<T>) -> String {
    format!("{:#}", outcome.expect_err("is refused"))
}

#[test]
fn data_objects_need_the_master_key_and_every_change_to_one_is_noticed() {
    let (dir, masters) = (tempfile::tempdir().expect("a directory"), MasterKeys::generate());
    let (dir, keyed) = (dir.path(), store(dir.path(), Some(&masters)));
    let (plain, wrong) = (store(dir, None), store(dir, Some(&MasterKeys::generate())));
    plain.put(&name("log"), ROW).expect("writes");
    assert_eq!(keyed.get(&name("log")).expect("predates encryption"), Some(ROW));
    for (folder, is_readable) in [("log", false), ("chunks", false), ("index", true)] {
        keyed.put(&name(folder), ROW).expect("writes");
        let stored = std::fs::read(file(dir, folder)).expect("reads");
        assert_eq!(stored.windows(ROW.len()).any(|window| window == ROW), is_readable);
        assert_eq!(store(dir, Some(&masters)).get(&name(folder)).expect("reads"), Some(ROW));
    }
    assert!(error(plain.get(&name("log"))).contains("no master key is configured"));
    assert!(error(wrong.check_keys(VOLUME)).contains("wrong master key"));
    assert!(error(wrong.put(&name("log"), ROW)).contains("wrong master key"));
    assert_eq!(stored_keys(&plain).expect("lists").len(), 1);

    let stored = std::fs::read(file(dir, "log")).expect("reads");
    std::fs::write(file(dir, "chunks"), &stored).expect("writes");
    assert!(error(keyed.get(&name("chunks"))).contains("corrupt"));
    for at in 0..stored.len() {
        let mut changed = stored.clone();
        changed[at] ^= 1;
        for bytes in [&changed[..], &stored[..at]] {
            std::fs::write(file(dir, "log"), bytes).expect("writes");
            // Without its header it comes back as it is, and the envelope refuses it.
            let found = keyed.get(&name("log"));
            assert!(found.ok().flatten().is_none_or(|found| found == bytes), "byte {at}");
        }
    }
}

#[test]
fn rotation_rewrites_only_the_keys() {
    let (dir, old) = (tempfile::tempdir().expect("a directory"), MasterKeys::generate());
    let (dir, both) = (dir.path(), old.with_new_key().expect("room"));
    let (new, bucket) = (both.only_newest(), store(dir, Some(&old)));
    bucket.put(&name("chunks"), ROW).expect("writes");
    let before = std::fs::read(file(dir, "chunks")).expect("reads");
    let opens =
        |masters| store(dir, Some(masters)).get(&name("chunks")).is_ok_and(|it| it == Some(ROW));
    assert!(error(rewrap(&bucket, &new)).contains("wrong master key"));
    assert_eq!([&old, &new].map(opens), [true, false]);
    assert_eq!(rewrap(&bucket, &both).expect("rewraps"), 1);
    assert_eq!([&old, &new].map(opens), [true, true]);
    rewrap(&bucket, &new).expect("rewraps");
    assert_eq!([&old, &new].map(opens), [false, true]);
    assert_eq!(std::fs::read(file(dir, "chunks")).expect("reads"), before);
}

#[test]
fn a_missing_data_key_is_found_without_a_master_key() {
    let (dir, masters) = (tempfile::tempdir().expect("a directory"), MasterKeys::generate());
    store(dir.path(), Some(&masters)).put(&name("chunks"), ROW).expect("writes");
    let (plain, index) = (store(dir.path(), None), Index { volume: VOLUME, ..Index::default() });
    let lost = || Hazards::find(&plain, &[&index]).expect("reads").lost;
    assert_eq!(lost(), []);
    std::fs::remove_dir_all(dir.path().join(format!("bucket/volumes/{VOLUME}/keys")))
        .expect("removes");
    assert!(matches!(&lost()[..], [(VOLUME, why)] if why.contains("data key")), "{:?}", lost());
    // A truncated object gives fewer bytes, and so is corrupt and not unreadable.
    assert_eq!(plain.get_range(&name("chunks"), 1000..1001).expect("reads"), Some(Bytes::new()));
}
