//! Fixed ingest work for `cargo xtask instructions`: `ingest KIND TIMES` prints the records in one round.
//!
//! The records are shaped like a bulk insert's: short, and alternating between a table and an index.
//! `pack` is the writer's work, `ingest` a node's up to the acknowledgement, `flush` that and folding into the base.
//! Two kinds count pages instead: `read` is a node's answer to a miss, and `load` takes whole pages into the base.

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use protocol::{GroupSetup, Input, Record, Segment, SegmentState, Writer};
use segstore::{Identity, Options, PackedEntry, Store};
use types::{
    ClusterId, Engine, EngineError, Epoch, EpochStart, GroupId, History, Incarnation, Lsn, Members,
    MembershipEpoch, NodeId, PageKey, SegmentId, Span, Timeline, VolumeId,
};
use wire::{Change, Message, PackedBatch, PageAnswer, Peer, SegmentReport, SegmentSpec};

const RECORDS: u64 = 20_000;
const PAGES: u64 = 1_000;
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

fn page_key(number: u64) -> PageKey {
    let mut key = PageKey::MIN;
    key.0[12..].copy_from_slice(&number.to_be_bytes());
    key
}

/// A page that LZ4 shrinks to about a fifth.
fn whole_page(number: u64, noise: &Bytes) -> Record {
    let page = noise[number as usize * 512..][..2048].repeat(4);
    let parts =
        vec![(SEGMENT.group, vec![Change::Put(page_key(number), page.into())], Bytes::new())];
    Record { parts, ..record(number, noise) }
}

fn pack(records: impl Iterator<Item = Record>) -> Vec<Bytes> {
    let (membership, tail) = (MembershipEpoch::FIRST, Lsn::ZERO);
    let group = GroupSetup { group: SEGMENT.group, membership, members: members(), tail };
    let mut writer = Writer::new(SEGMENT.volume, Epoch(1), vec![group], Span::ZERO, 0);
    writer.link_up(node("a1"));
    records.for_each(|record| writer.submit(record, 0));
    writer.flush();
    std::iter::from_fn(|| writer.poll_send_packed(node("a1"))).collect()
}

fn ingest(batches: &[Bytes], records: u64) -> (Store, SegmentReport) {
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
    let options = Options { log_file_bytes: 2 << 20, reserve_bytes: 0, ..Options::default() };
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
    assert_eq!(segment.scl(), span(records).end);
    (store, SegmentReport { vdl: span(records), ..segment.report() })
}

fn flush(store: &Store, report: &SegmentReport) {
    store.advance(SEGMENT, &SegmentReport { low_water: report.vdl.end, ..report.clone() });
    assert!(store.flush_segment(SEGMENT).expect("flushes"));
}

fn load(batches: &[Bytes]) -> Store {
    let (store, report) = ingest(batches, PAGES);
    flush(&store, &report);
    store
}

fn read(store: &Store) {
    for at in 0..PAGES {
        let page = store.read_page(SEGMENT, &page_key(at * 77 % PAGES + 1), Lsn::MAX);
        assert!(matches!(page, PageAnswer::Page { .. }));
        black_box(wire::frame::encode(at, &Message::Pages(vec![page])));
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [kind, times] = arguments.as_slice() else {
        panic!("usage: ingest pack|ingest|flush|load|read TIMES")
    };
    let rounds = 0..times.parse().expect("a number of rounds");
    let noise = noise();
    let records = || (1..=RECORDS).map(|number| record(number, &noise));
    let (batches, items) = match kind.as_str() {
        "load" | "read" => (pack((1..=PAGES).map(|number| whole_page(number, &noise))), PAGES),
        _ => (pack(records()), RECORDS),
    };
    let mut loaded = None;
    for _ in rounds {
        match kind.as_str() {
            "pack" => drop(black_box(pack(records()))),
            "ingest" => drop(ingest(&batches, RECORDS)),
            "flush" => {
                let (store, report) = ingest(&batches, RECORDS);
                flush(&store, &report);
            }
            "load" => drop(load(&batches)),
            "read" => read(loaded.get_or_insert_with(|| load(&batches))),
            other => panic!("no work is called {other}"),
        }
    }
    println!("{items}");
}
