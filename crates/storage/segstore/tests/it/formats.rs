//! Page files are compressed, a store of format 4 opens in place, and a node of that format can copy from
//! a newer one. `tests/tests/e2e/upgrade` does the same with the release's own files and binaries.

use env::{MemDisk, Survive, recipes};
use segstore::{Options, SegmentState, Store};
use types::Lsn;
use wire::Change;

use crate::common::*;

const KEYS: u64 = 40;

fn write(store: &Store, model: &mut Model, batches: u64) {
    for _ in 0..batches {
        let mut random = Random(model.next);
        let mut part = |_| (vec![apply(random.below(KEYS))], body(random.next(), 90));
        let mut parts: Vec<_> = (0..4).map(&mut part).collect();
        parts.push((vec![Change::Delete { from: key(3), to: key(5) }], body(0, 9)));
        store.append(&[batch_entry(model.batch(parts))]).expect("appends");
        model.settle(Lsn(model.tail().0 / 2));
        store.advance(SEGMENT, &model.report());
        work_off(store);
    }
}

fn format(disk: &MemDisk) -> char {
    let text = recipes::read_all(disk, &dir().join("identity.json")).expect("reads");
    let text = String::from_utf8(text.expect("exists")).expect("text");
    text.chars().find(char::is_ascii_digit).expect("the format comes first")
}

/// A store as format 4 has it, with page files and unflushed log.
fn version_4() -> (MemDisk, Model) {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let store = create(&disk, small());
    write(&store, &mut model, 60);
    let export = store.export_as_v4(SEGMENT).expect("exports");
    let old = disk.crash(Survive::Everything);
    for (path, content) in contents(&old) {
        let name = path.file_name().and_then(|name| name.to_str()).expect("a name");
        let content = match (name, name.strip_suffix(".pages")) {
            ("MANIFEST", _) => export.manifest.to_vec(),
            ("identity.json", _) => {
                String::from_utf8_lossy(&content).replacen("\"6\"", "\"4\"", 1).into_bytes()
            }
            (_, Some(number)) => {
                // In pieces that cut through blocks and sections.
                let number = number.parse().expect("a number");
                let pieces = (0..).map(|at| export.read(number, at * 333, 333).expect("reads"));
                pieces.take_while(|piece| !piece.is_empty()).flatten().collect()
            }
            _ => continue,
        };
        recipes::replace(&old, &path, &content).expect("writes");
    }
    assert_eq!(format(&old), '4');
    (old, model)
}

#[test]
fn a_version_4_store_opens_whole_after_a_crash_at_any_point_of_its_upgrade() {
    let (old, model) = version_4();
    let manifests = |disk: &MemDisk| {
        contents(disk)
            .into_iter()
            .filter(|(path, _)| path.ends_with("MANIFEST"))
            .collect::<Vec<_>>()
    };
    for point in 0.. {
        let disk = old.crash(Survive::Everything);
        disk.freeze_at(disk.sync_points() + point);
        let opened = open(&disk, small());
        let finished = opened.is_ok_and(|(store, _)| {
            store.advance(SEGMENT, &model.report());
            store.flush_segment(SEGMENT).is_ok()
        });
        for survive in [Survive::Nothing, Survive::Everything] {
            let after = disk.crash(survive);
            let refused_by_version_4 = format(&after) == '6';
            assert!(refused_by_version_4 || manifests(&after) == manifests(&old), "at {point}");
            let (store, restored) = open(&after, small()).expect("opens");
            assert_eq!((&restored[0].damage, format(&after)), (&None, '6'), "at {point}");
            model.check(&store, KEYS, &[Lsn::MAX]);
            store.verify(SEGMENT).expect("whole");
        }
        if finished {
            assert!(point > 3, "only {point} sync points");
            return;
        }
    }
}

#[test]
fn files_of_both_versions_are_read_merged_and_copied_together() {
    let (disk, mut model) = version_4();
    let (store, _) = open(&disk, small()).expect("opens");
    for _ in 0..4 {
        write(&store, &mut model, 9);
        store.flush_segment(SEGMENT).expect("flushes");
        let mut sizes = Vec::new();
        for export in [store.export(SEGMENT), store.export_as_v4(SEGMENT)] {
            let target = try_create(&MemDisk::new(), small()).expect("creates");
            target.add_segment(&spec(SEGMENT), &SegmentState::default()).expect("adds");
            let flushed = install(&export.expect("exports"), &target).expect("copies");
            model.check(&target, KEYS, &[model.low_water, flushed]);
            sizes.push(target.stats().file_bytes);
        }
        assert!(sizes[0] == store.stats().file_bytes && sizes[0] < sizes[1], "{sizes:?}");
    }
}

#[test]
fn text_takes_less_than_half_its_size_and_the_reported_size_is_that_on_disk() {
    let (disk, mut model, mut random) = (MemDisk::new(), Model::new(), Random(1));
    let store =
        create(&disk, Options { block_bytes: 16 << 10, base_bytes_min: 1 << 20, ..small() });
    let mut page = |number| {
        let row = |_| format!("{:016x}{:016x}{:32}", random.next(), random.next(), "");
        (vec![Change::Put(key(number), (0..128).map(row).collect::<String>().into())], body(0, 9))
    };
    store.append(&[batch_entry(model.batch((0..20).map(&mut page).collect()))]).expect("appends");
    model.settle(Lsn::MAX);
    store.advance(SEGMENT, &model.report());
    work_off(&store);
    let files =
        disk.files().into_iter().filter(|(path, _)| path.extension() == Some("pages".as_ref()));
    let on_disk: u64 = files.map(|(_, bytes)| bytes).sum();
    assert!((20 * 2048..20 * 4096).contains(&on_disk), "{on_disk} bytes");
    assert_eq!((store.stats().file_bytes, store.usage()[0].file_bytes), (on_disk, on_disk));
    model.check(&store, 20, &[Lsn::MAX]);
}
