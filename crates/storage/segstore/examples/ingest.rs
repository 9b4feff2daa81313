//! Fixed ingest work for `cargo xtask instructions`: `ingest KIND TIMES` prints the records in one round.
//!
//! The records are shaped like a bulk insert's: short, and alternating between a table and an index.
//! `pack` is the writer's work, `ingest` a node's up to the acknowledgement, `flush` that and a page file.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use protocol::{GroupSetup, Input, Record, Segment, SegmentState, Writer};
use segstore::{Identity, Options, PackedEntry, Store};
use types::{
    ClusterId, Engine, EngineError, Epoch, EpochStart, GroupId, History, Incarnation, Lsn, Members,
    MembershipEpoch, NodeId, PageKey, SegmentId, Span, Timeline, VolumeId,
};
use wire::{Change, PackedBatch, Peer, SegmentReport, SegmentSpec};

const RECORDS: u64 = 20_000;
const RECORD_BYTES: u64 = 80;
const SEGMENT: SegmentId = SegmentId { volume: VolumeId(1), group: GroupId(0) };

/// A page is its last record; redo has instruction counts of its own.
struct Last;

impl Engine for Last {
    fn apply(
        &self,
        _: &PageKey,
        page: &mut Vec<u8>,
        _: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        body.clone_into(page);
        Ok(())
    }

    fn replaces(&self, _: &PageKey, _: &[u8]) -> bool {
        false
    }

    fn describe(&self, key: &PageKey) -> String {
        key.to_string()
    }
}

fn members() -> Members {
    Members::first(["a1", "a2", "b1", "b2", "c1", "c2"].map(node)).expect("six nodes")
}

fn node(name: &str) -> NodeId {
    name.parse().expect("a node's name")
}

fn span(number: u64) -> Span {
    Span { start: Lsn(number * RECORD_BYTES), end: Lsn((number + 1) * RECORD_BYTES) }
}

fn record(number: u64, noise: &Bytes) -> Record {
    let mut key = PageKey::MIN;
    key.0[8] = (number % 2) as u8;
    key.0[12..].copy_from_slice(&(number / 200).to_be_bytes());
    let body =
        noise.slice((number * RECORD_BYTES) as usize..((number + 1) * RECORD_BYTES) as usize);
    let parts = vec![(SEGMENT.group, vec![Change::Apply(key)], body)];
    Record { span: span(number), prev: span(number - 1).start, parts }
}

/// The bodies of all records, of which about a third does not compress.
fn noise() -> Bytes {
    let byte = |at: u64| match at % RECORD_BYTES {
        ..28 => (at.wrapping_mul(at).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8,
        within => within as u8,
    };
    (0..(RECORDS + 1) * RECORD_BYTES).map(byte).collect()
}

fn pack(noise: &Bytes) -> Vec<Bytes> {
    let (membership, tail) = (MembershipEpoch::FIRST, Lsn::ZERO);
    let group = GroupSetup { group: SEGMENT.group, membership, members: members(), tail };
    let mut writer = Writer::new(SEGMENT.volume, Epoch(1), vec![group], Span::ZERO, 0);
    writer.link_up(node("a1"));
    (1..=RECORDS).for_each(|number| writer.submit(record(number, noise), 0));
    writer.flush();
    std::iter::from_fn(|| writer.poll_send_packed(node("a1"))).collect()
}

fn ingest(batches: &[Bytes], flush: bool) {
    let first = EpochStart { epoch: Epoch(1), begins: Lsn::ZERO, timeline: Timeline(1) };
    let history = History::new(vec![first]).expect("one epoch is in order");
    let state = SegmentState { sealed: Epoch(1), history, full: true, ..SegmentState::default() };
    let peers =
        members().holders().map(|(_, holder)| Peer { holder, address: String::new() }).collect();
    let membership = MembershipEpoch::FIRST;
    let spec = SegmentSpec {
        segment: SEGMENT,
        membership,
        members: peers,
        joining: Vec::new(),
        fresh: true,
    };
    let identity =
        Identity { cluster: ClusterId(1), node: node("a1"), incarnation: Incarnation(1) };
    let options = Options { log_file_bytes: 2 << 20, ..Options::default() };
    let disk = Arc::new(env::MemDisk::new());
    let store = Store::create(disk, Arc::new(Last), Path::new("/node"), identity, options)
        .expect("creates");
    store.add_segment(&spec, &state).expect("adds");
    let mut segment = Segment::restore(node("a1"), spec, state, Lsn::ZERO, []);
    for encoded in batches {
        let (batch, out) = (PackedBatch::parse(encoded.clone()).expect("parses"), &mut Vec::new());
        if let Some(seq) = segment.append_packed(0, &batch, out) {
            store.append_packed(&[(SEGMENT, PackedEntry::Batch(batch))]).expect("appends");
            segment.handle(Input::Persisted { seq }, out);
        }
    }
    assert_eq!(segment.scl(), span(RECORDS).end);
    if flush {
        store.advance(SEGMENT, &SegmentReport { vdl: span(RECORDS), ..segment.report() });
        assert!(store.flush_segment(SEGMENT).expect("flushes"));
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [kind, times] = arguments.as_slice() else {
        panic!("usage: ingest pack|ingest|flush TIMES")
    };
    let noise = noise();
    let batches = pack(&noise);
    for _ in 0..times.parse().expect("a number of rounds") {
        match kind.as_str() {
            "pack" => drop(std::hint::black_box(pack(&noise))),
            "ingest" => ingest(&batches, false),
            "flush" => ingest(&batches, true),
            other => panic!("no work is called {other}"),
        }
    }
    println!("{RECORDS}");
}
