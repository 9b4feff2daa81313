//! An unfinished scan keeps its read point readable, and an abandoned one does not (rule N320).

use link::Client;
use types::{Lsn, PageKey, Span};
use wire::{Message, Refusal};

use crate::common::*;

const STEP: u64 = 50;

/// Appends the next records, with the durable point and the low-water mark just below them.
fn write(writer: &mut Client, next: &mut u64) {
    let vdl = if *next == 0 { Span::ZERO } else { record(*next - 1).meta.span };
    let mut batch = heavy_batch(1, *next, *next + STEP, vdl, 200);
    batch.header.low_water = vdl.end;
    writer.call(&Message::Append(batch)).expect("acknowledged");
    *next += STEP;
}

fn scan(client: &mut Client, read_point: Lsn, bytes_max: u32) -> Option<PageKey> {
    let (from, to) = (PageKey::MIN, PageKey::MAX);
    let scan = Message::Scan {
        segment: SEGMENT,
        read_point,
        complete_to: read_point,
        from,
        to,
        bytes_max,
    };
    match client.call(&scan) {
        Ok(Message::Entries { next, .. }) => next,
        other => panic!("entries, not {other:?}"),
    }
}

#[test]
fn a_scan_holds_its_read_point_until_it_is_finished_or_abandoned() {
    let cluster = Cluster::start_with(small());
    cluster.open(&all(), &first_epoch(), Span::ZERO, Lsn::ZERO);
    let is_forgotten =
        |name| matches!(read(&cluster, name, 0, end(STEP - 1)), Err(Refusal::Forgotten { .. }));
    let (mut finished, mut unfinished) = ((cluster.connect("a1"), 0), (cluster.connect("b1"), 0));
    write(&mut finished.0, &mut finished.1);
    write(&mut unfinished.0, &mut unfinished.1);
    let mut scanners = (cluster.connect("a1"), cluster.connect("b1"));
    assert_eq!(scan(&mut scanners.0, end(STEP - 1), u32::MAX), None);
    let mut step = || {
        assert!(scan(&mut scanners.1, end(STEP - 1), 1).is_some());
        write(&mut finished.0, &mut finished.1);
        write(&mut unfinished.0, &mut unfinished.1);
    };
    wait_for("a1 forgets the point", || {
        step();
        is_forgotten("a1").then_some(())
    });
    for _ in 0..40 {
        step();
        assert!(!is_forgotten("b1"));
    }
    wait_for("b1 forgets it too", || {
        write(&mut unfinished.0, &mut unfinished.1);
        std::thread::sleep(std::time::Duration::from_millis(100));
        is_forgotten("b1").then_some(())
    });
}
