//! A busy page under a low-water mark that a replica holds for long: neither a merge nor a read goes through all of
//! its versions at once (S31).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use env::{Disk as _, MemDisk};
use segstore::Store;
use types::{Engine, EngineError, Lsn, PageKey, Span};
use wire::{Change, PageAnswer};

use crate::common::*;

const ROUNDS: u64 = 200;
const PARTS: u64 = 32;
const PART_BYTES: usize = 60;

/// [`Toy`], counting the parts that it applies.
#[derive(Default)]
struct Counting(AtomicU64);

impl Engine for Counting {
    fn apply(
        &self,
        key: &PageKey,
        page: &mut Vec<u8>,
        span: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        self.0.fetch_add(1, Relaxed);
        Toy.apply(key, page, span, body)
    }

    fn replaces(&self, key: &PageKey, body: &[u8]) -> bool {
        Toy.replaces(key, body)
    }

    fn describe(&self, key: &PageKey) -> String {
        Toy.describe(key)
    }
}

/// Changes page 1 thousands of times, and its neighbours a little. Returns a position of every round, and the most
/// parts that one step of background work has applied.
fn hold_for_long(disk: &MemDisk, model: &mut Model) -> (Store, Vec<Lsn>, u64) {
    let engine = Arc::new(Counting::default());
    disk.create_dir("node".as_ref()).expect("creates");
    let store = Store::create(Arc::new(disk.clone()), engine.clone(), dir(), identity(), small());
    let store = store.expect("creates");
    store.add_segment(&spec(SEGMENT), &first_state()).expect("adds");
    let (mut positions, mut step_max) = (Vec::new(), 0);
    for round in 0..ROUNDS {
        let change = |part| match (round, part) {
            (120, 9) => Change::Delete { from: key(1), to: key(2) },
            (_, 0) => apply(round % 2 * 2),
            _ => apply(1),
        };
        let part = |part| (vec![change(part)], dense_body(round * PARTS + part, PART_BYTES));
        let batch = model.batch((0..PARTS).map(part).collect());
        store.append(&[batch_entry(batch)]).expect("appends");
        positions.push(model.tail());
        model.settle(positions[0]);
        store.advance(SEGMENT, &model.report());
        while store.background().expect("works") {
            step_max = step_max.max(engine.0.swap(0, Relaxed));
        }
    }
    (store, positions, step_max)
}

#[test]
fn a_merge_takes_a_long_chain_in_steps_and_keeps_every_version() {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let (store, positions, step_max) = hold_for_long(&disk, &mut model);
    let chain = ROUNDS * PARTS * PART_BYTES as u64;
    assert!(store.stats().merged_bytes > chain, "{:?}", store.stats());
    assert!(step_max < ROUNDS * PARTS / 4, "one step applied {step_max} parts");
    model.check(&store, 3, &Vec::from_iter(positions.iter().copied().step_by(7)));

    // The mark is let go halfway, and then wholly.
    for from in [100, 199] {
        for round in 0..150 {
            let parts = (0..PARTS).map(|part| (vec![apply(2)], dense_body(round + part, 60)));
            let batch = model.batch(parts.collect());
            store.append(&[batch_entry(batch)]).expect("appends");
            model.settle(if from == 100 { positions[from] } else { Lsn::MAX });
            store.advance(SEGMENT, &model.report());
            work_off(&store);
        }
        let points = if from == 100 { &positions[from..from + 25] } else { &[Lsn::MAX] };
        model.check(&store, 3, points);
    }
}

#[test]
fn a_read_far_behind_skips_the_newer_versions() {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let (store, positions, _) = hold_for_long(&disk, &mut model);
    let (path, length) = disk.files().into_iter().max_by_key(|(_, length)| *length).expect("files");
    disk.make_unreadable(&path, length / 10 * 7..length / 10 * 8).expect("it exists");
    let (_, expected) = model.page(&key(1), positions[1]).expect("it exists");
    let answer = store.read_page(SEGMENT, &key(1), positions[1]);
    assert!(matches!(&answer, PageAnswer::Page { bytes, .. } if *bytes == expected), "{answer:?}");
}
