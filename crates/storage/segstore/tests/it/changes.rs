//! A segment that has fallen behind copies only the files that have changed (S42).

use bytes::Bytes;
use env::{MemDisk, Survive};
use segstore::{Options, Store};
use types::Lsn;
use wire::{Batch, Change};

use crate::common::*;

/// One of two members of a group.
struct Member {
    disk: MemDisk,
    store: Store,
    options: Options,
    /// It has the batches up to here.
    tail: Lsn,
}

impl Member {
    fn new(options: Options) -> Member {
        let disk = MemDisk::new();
        Member { store: create(&disk, options.clone()), disk, options, tail: Lsn::ZERO }
    }

    fn take(&mut self, batch: &Batch, model: &Model) {
        self.store.append(&[batch_entry(batch.clone())]).expect("appends");
        self.store.advance(SEGMENT, &model.report());
        self.tail = batch.header.last;
    }

    /// Copies from a peer, and returns the bytes that it asked for.
    fn copy(&mut self, peer: &Member) -> u64 {
        let export = peer.store.export(SEGMENT).expect("exports");
        let mut install = match self.store.begin_install(SEGMENT, &export.manifest) {
            Err(segstore::StoreError::Outdated { .. }) => return 0,
            begun => begun.expect("begins"),
        };
        let mut bytes = 0;
        while let Some(want) = install.want() {
            install
                .supply(&export.read(want.file, want.offset, want.length).expect("reads"))
                .expect("fits");
            bytes += u64::from(want.length);
            // Its own files may be merged meanwhile.
            self.store.background().expect("works");
        }
        self.tail = self.tail.max(self.store.finish_install(install).expect("installs"));
        bytes
    }

    fn restart(self) -> Member {
        let Member { disk, store, options, tail } = self;
        drop(store);
        let disk = disk.crash(Survive::Nothing);
        let (store, restored) = open(&disk, options.clone()).expect("opens");
        assert_eq!(restored[0].damage, None);
        Member { disk, store, options, tail }
    }
}

/// Changes near one key, so that some ranges of the base are written again and others are not.
fn random_parts(random: &mut Random, near: u64) -> Vec<(Vec<Change>, Bytes)> {
    let part = |_| {
        let at = if random.below(8) == 0 { random.below(KEYS) } else { near + random.below(12) };
        let change = match random.below(14) {
            0 => Change::Delete { from: key(at), to: key(at + 1 + random.below(6)) },
            1..=4 => Change::Put(key(at), noise(random.next(), PAGE)),
            _ => apply(at),
        };
        (vec![change], body(random.next(), 40))
    };
    (0..4).map(part).collect()
}

const KEYS: u64 = 160;

#[test]
fn members_that_copy_changes_from_each_other_answer_as_the_model_does() {
    let mut partial = 0;
    for seed in 0..seeds(30, 600) {
        let (mut random, mut model, mut batches) = (Random(seed), Model::new(), Vec::new());
        let other = Options { flush_bytes: (2 + seed % 7) << 10, ..small() };
        let (mut behind, mut ahead) = (Member::new(small()), Member::new(other));
        for _ in 0..5 {
            let (together, alone) = (random.below(70), 1 + random.below(50));
            let mut near = 0;
            for round in 0..together + alone {
                if round % 8 == 0 {
                    near = random.below(KEYS - 12);
                }
                let batch = model.batch(random_parts(&mut random, near));
                let lag = random.below(4) as usize;
                model.settle(
                    batches.iter().rev().nth(lag).map_or(Lsn::ZERO, |b: &Batch| b.header.last),
                );
                for member in
                    [&mut ahead, &mut behind].into_iter().take(1 + usize::from(round < together))
                {
                    member.take(&batch, &model);
                    for _ in 0..random.below(8) {
                        member.store.background().expect("works");
                    }
                }
                batches.push(batch);
            }
            let copied = behind.copy(&ahead);
            partial += u64::from(copied > 0 && copied < ahead.store.stats().file_bytes);
            let tail = behind.tail;
            for batch in batches.iter().filter(|batch| batch.header.last > tail) {
                behind.take(batch, &model);
            }
            let points = [model.low_water, model.tail()];
            model.check(&behind.store, KEYS, &points);
            behind = behind.restart();
            work_off(&behind.store);
            model.check(&behind.store, KEYS, &points);
            (behind, ahead) = (ahead, behind);
        }
    }
    assert!(partial >= 30, "only {partial} copies left something out");
}

#[test]
fn a_few_changes_to_a_large_segment_cost_a_small_copy() {
    let options = Options { flush_bytes: 32 << 10, base_bytes_min: 16 << 10, ..small() };
    let (mut behind, mut ahead) = (Member::new(options.clone()), Member::new(options));
    let mut model = Model::new();
    let put = |number| (vec![Change::Put(key(number), noise(number, PAGE))], Bytes::new());
    let mut commit = |parts, members: &mut [&mut Member]| {
        let batch = model.batch(parts);
        model.settle(Lsn::MAX);
        for member in members {
            member.take(&batch, &model);
            work_off(&member.store);
        }
    };
    for first in (0..4000).step_by(20) {
        commit((first..first + 20).map(put).collect(), &mut [&mut behind, &mut ahead]);
    }
    let dropped = Change::Delete { from: key(100), to: key(110) };
    commit(vec![(vec![dropped], Bytes::new())], &mut [&mut ahead]);
    // One page changes far more often than the log is retained.
    for round in 0..400 {
        let parts = [7, round * 10].map(|page| (vec![apply(page)], body(round, 300)));
        commit(parts.to_vec(), &mut [&mut ahead]);
    }
    ahead.store.flush_segment(SEGMENT).expect("flushes");
    let (copied, stored) = (behind.copy(&ahead), ahead.store.stats().file_bytes);
    assert!(copied < stored / 4, "{copied} of {stored} bytes were copied");
    model.check(&behind.store, 4000, &[model.tail()]);
}
