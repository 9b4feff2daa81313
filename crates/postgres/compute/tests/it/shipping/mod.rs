//! The short way for plain records against the general one, on real WAL (rule D324).

mod jobs;
mod members;

use bytes::Bytes;
use compute::catalog::Catalog;
use compute::ingest::split::Router;
use compute::ingest::turn;
use compute::ingest::xids::Xids;
use protocol::Writer;
use types::GroupId;

use self::jobs::{JOBS, Recording};

fn batches(writer: &mut Writer) -> Vec<Bytes> {
    let mut batches = Vec::new();
    writer.invariants();
    members::deliver(writer, &mut |batch| batches.push(batch));
    writer.invariants();
    batches
}

/// What other threads do to the router between two turns.
fn disturb(router: &mut Router, turn: u32) {
    if turn % 7 == 3 {
        router.riders.add_early_file(3, Bytes::from(turn.to_string()));
    }
}

/// Ships every job both ways, and returns the percentage of plain records in each.
fn compare(recording: &Recording, groups: u32, group_bytes: u64, step: u64) -> Vec<u64> {
    let router =
        || Router::new(Catalog::new(group_bytes, (0..groups).map(GroupId)), Xids::new(0), false);
    let (mut fast, mut general, mut turns) = (router(), router(), 0);
    let mut shares = Vec::new();
    for (index, job) in JOBS.into_iter().enumerate() {
        let ((last, mut tail, end), (_, mut general_tail, _)) =
            (recording.job(index), recording.job(index));
        let (mut writer, mut general_writer) =
            (members::writer(groups, last), members::writer(groups, last));
        let (mut written, mut records, mut plain) = (last.end, 0, 0);
        while tail.position() < end {
            written = written.plus(step).min(end);
            let from = tail.position();
            let turn = turn::submit(&mut tail, &mut fast, &mut writer, written).expect("stored");
            let until = tail.position();
            assert!(
                until.bytes_since(from) <= 2 << 20,
                "a turn reads a MiB, and may end with a switch"
            );
            if until > from {
                let read = general_tail.read(written, &mut |record| {
                    general_writer
                        .submit(general.route(&record).expect("known"), general.xids.next());
                    record.span.end < until
                });
                read.expect("intact");
            }
            assert!(
                batches(&mut writer) == batches(&mut general_writer),
                "{job}: batches from {from}"
            );
            assert!(fast.catalog == general.catalog, "{job}: the catalog at {until}");
            let state =
                |router: &Router| format!("{:?}", (&router.xids, &router.riders, router.signs));
            assert!(state(&fast) == state(&general), "{job}: the router at {until}");
            (records, plain, turns) = (records + turn.records, plain + turn.plain, turns + 1);
            disturb(&mut fast, turns);
            disturb(&mut general, turns);
        }
        shares.push(plain * 100 / records);
    }
    shares
}

#[test]
fn plain_records_give_the_same_batches_and_are_most_of_a_load() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(recording) = Recording::of(dir.path(), 10_000) else { return };
    let shares = compare(&recording, 1, 10 << 30, 64 << 20);
    assert!(shares[1] >= 95 && shares[2] >= 95 && shares[3] >= 50, "{JOBS:?}: {shares:?}");
    // Extents of a MiB in many groups, and reads that end within records.
    compare(&recording, 40, 2 << 20, 40 * 8192);
}
