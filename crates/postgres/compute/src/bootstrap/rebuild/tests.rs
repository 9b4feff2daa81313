//! Large records from local WAL into pieces and back, with crashes on the way (D170 to D172).

use std::collections::BTreeMap;

use bytes::Bytes;
use pgwal::keys::{Fork, Key, Rel, Slru};
use pgwal::layout::op::{heap, xact, xact_flags};
use pgwal::layout::segment_name;
use pgwal::record::BlockRef;
use pgwal::{CheckPoint, Decoder, Version};
use protocol::Hold;
use types::{Epoch, EpochStart, GroupId, History, PageKey, Span, Timeline};
use wire::Change;

use super::*;
use crate::catalog::Catalog;
use crate::ingest::split::Router;
use crate::ingest::wal_tail::{Next, WalTail};
use crate::ingest::xids::Xids;

const SIZE: u32 = 1 << 20;
const SYSTEM: u64 = 7;
const XID: u32 = 900;
const REL: Rel = Rel { tablespace: 1663, database: 5, relation: 16384 };
/// The record before the test's own.
const BEFORE: Lsn = Lsn(8);
const DIALECT: Dialect = Dialect { version: Version::V17, checksums: true };

fn noise(length: usize) -> Vec<u8> {
    let pattern: Vec<u8> =
        (0..8191u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let mut bytes = pattern.repeat(length / pattern.len() + 1);
    bytes.truncate(length);
    bytes
}

fn draft(rmid: u8, info: u8, main: Vec<u8>) -> Draft {
    Draft { xid: XID, rmid, info, main: main.into(), ..Draft::default() }
}

fn small() -> Draft {
    draft(rm::XLOG, xlog::NOOP, vec![1; 40])
}

/// A deletion with its old row.
fn deletion(length: usize) -> Draft {
    let (fork, data) = (Fork::Main, Bytes::new());
    let block = BlockRef { id: 0, rel: REL, fork, block: 3, will_init: false, image: None, data };
    let main = [vec![0; 8], noise(length)].concat();
    Draft { blocks: vec![block], top_xid: Some(XID - 1), ..draft(rm::HEAP, heap::DELETE, main) }
}

fn prepare() -> Draft {
    let mut main = vec![0; 72];
    main[8..12].copy_from_slice(&XID.to_le_bytes());
    draft(rm::XACT, xact::PREPARE, [main, noise(15 << 20)].concat())
}

/// A server's WAL on disk.
struct Wal {
    directory: tempfile::TempDir,
    start: Lsn,
    spans: Vec<Span>,
    segments: Vec<Segment>,
}

impl Wal {
    fn of(start: u64, drafts: &[Draft]) -> Wal {
        let (mut builder, mut spans) = (builder(Lsn(start)), Vec::<Span>::new());
        for draft in drafts {
            let prev = spans.last().map_or(BEFORE, |span| span.start);
            spans.push(builder.push(&draft.encode(prev).expect("a record")));
        }
        Wal::write(Lsn(start), spans, builder.finish())
    }

    fn write(start: Lsn, spans: Vec<Span>, segments: Vec<Segment>) -> Wal {
        let directory = tempfile::tempdir().expect("a directory");
        let wal = directory.path().join("pg_wal");
        std::fs::create_dir(&wal).expect("made");
        for segment in &segments {
            let name = segment_name(Timeline(1), segment.start.0 / u64::from(SIZE), SIZE);
            std::fs::write(wal.join(name), &segment.bytes).expect("written");
        }
        Wal { directory, start, spans, segments }
    }

    fn tail(&self, (prev, position): (Lsn, Lsn)) -> WalTail {
        WalTail::new(self.directory.path(), Timeline(1), SIZE, SYSTEM, prev, position)
            .dialect(DIALECT)
    }

    fn written(&self) -> Lsn {
        Lsn(self.spans.last().expect("records").end.0.next_multiple_of(8192))
    }

    /// The volume's records, by a daemon that sees the WAL grow.
    fn ship(&self, router: &mut Router) -> Vec<protocol::Record> {
        let (mut tail, mut volume) = (self.tail((BEFORE, self.start)), Vec::new());
        let steps = (page_of(self.start).0 + 8192..self.written().0).step_by(701 * 8192);
        for written in steps.map(Lsn).chain([self.written()]) {
            ship(&mut tail, router, written, &mut volume).expect("stored");
            let whole = self.spans.iter().rfind(|span| span.end <= written);
            assert_eq!(volume.last().map(|last| last.span.end), whole.map(|span| span.end));
        }
        volume
    }
}

fn builder(start: Lsn) -> SegmentBuilder {
    SegmentBuilder::for_version(DIALECT.version, Timeline(1), SYSTEM, SIZE, start)
}

fn ship(
    tail: &mut WalTail,
    router: &mut Router,
    written: Lsn,
    volume: &mut Vec<protocol::Record>,
) -> anyhow::Result<()> {
    loop {
        match tail.next(written)? {
            Next::Unchecked => {}
            Next::Incomplete => return Ok(()),
            Next::Small => {
                let has_more = tail.read_turn(written, &mut |record: pgwal::Record| {
                    volume.push(router.route(&record).expect("known"));
                    true
                })?;
                if !has_more && !tail.is_at_large() {
                    return Ok(());
                }
            }
            Next::Large(record) => {
                let stored = |volume: &[protocol::Record]| {
                    volume.last().map_or(BEFORE, |last| last.span.end)
                };
                while let Some(piece) = record.piece_after(stored(volume)) {
                    let read = &mut |range| Ok(tail.bytes_of(&record, range)?);
                    volume.push(router.route_piece(&piece, DIALECT, read)?);
                }
                tail.pass(&record);
            }
        }
    }
}

fn empty() -> Catalog {
    Catalog::new(1 << 30, [GroupId(0)])
}

fn router(catalog: Catalog) -> Router {
    Router::new(catalog, Xids::new(700), false)
}

fn changes(record: &protocol::Record) -> impl Iterator<Item = &Change> {
    record.parts.iter().flat_map(|(_, changes, _)| changes)
}

fn applied(record: &protocol::Record) -> Vec<Key> {
    let key = |change: &Change| match change {
        Change::Apply(key) => Key::decode(key),
        _ => None,
    };
    changes(record).filter_map(key).collect()
}

fn pages(volume: &[protocol::Record]) -> BTreeMap<PageKey, Bytes> {
    let mut pages = BTreeMap::new();
    for change in volume.iter().flat_map(changes) {
        match change {
            Change::Put(key, content) => drop(pages.insert(*key, content.clone())),
            Change::Delete { from, to } => pages.retain(|key, _| !(from..to).contains(&key)),
            Change::Apply(_) => {}
        }
    }
    pages
}

/// The catalog that the next daemon reads.
fn reopened(volume: &[protocol::Record]) -> Catalog {
    let mut catalog = empty();
    for (key, content) in pages(volume) {
        if let Some(key) = Key::decode(&key) {
            catalog.load(key, &content).expect("valid");
        }
    }
    catalog.loaded();
    catalog
}

fn lineage(switch: Option<Lsn>) -> Lineage {
    let epoch = |number, begins| EpochStart {
        epoch: Epoch(number),
        begins,
        timeline: Timeline(number as u32),
    };
    let epochs = [Some(epoch(1, Lsn::ZERO)), switch.map(|begins| epoch(2, begins))];
    let history = History::new(epochs.into_iter().flatten().collect()).expect("ordered");
    Lineage::of(&history, SIZE, Lsn(1 << 40))
}

/// One segment, from only the records that have bytes in it.
fn rebuilt(lineage: &Lineage, volume: &[protocol::Record], start: Lsn) -> Segment {
    let end = start.plus(SIZE.into());
    let records = volume.iter().cloned().map(LogRecord::from);
    let records: Vec<_> = records.filter(|of| of.span.end > start && begins(of) < end).collect();
    let mut built = segments(lineage, (SYSTEM, SIZE), &records, start..end).expect("rebuilt");
    assert_eq!(built.len(), 1);
    built.remove(0)
}

#[test]
fn a_large_record_is_stored_in_small_pieces_and_rebuilt_byte_for_byte_wherever_it_lies() {
    let segment = u64::from(SIZE);
    // Its header crosses a segment's end, and it begins a segment. It is followed by another, and by a small one.
    for start in [2 * segment - 8, 2 * segment] {
        let wal = Wal::of(start, &[deletion(30 << 20), prepare(), small()]);
        let mut router = router(empty());
        let hold = Hold { from: Some(Lsn::ZERO), limit_bytes: u64::MAX, state: Bytes::new() };
        router.catalog.holds.put("slot", hold);
        let volume = wal.ship(&mut router);
        assert!(volume.windows(2).all(|pair| pair[1].prev == pair[0].span.start));
        assert!(volume.iter().all(|record| volume::read::log::weight(record) < 1 << 20));

        let changing: Vec<_> = volume.iter().filter(|record| !applied(record).is_empty()).collect();
        let [last] = changing[..] else { panic!("{} records change pages", changing.len()) };
        assert_eq!(applied(last), [Key::Block(REL, Fork::Main, 3)]);
        let body = Record::parse(last.span, last.parts[0].2.clone()).expect("a WAL record");
        assert_eq!((body.span.end, body.xid, body.dialect()), (wal.spans[0].end, XID, DIALECT));

        let held = pages(&volume).into_iter().filter(|(key, _)| key.0[0] == 0xf3).zip(&volume);
        let held = held.map(|((_, page), of)| protocol::holds::decode_record(of.span.end, &page));
        let held: Vec<_> = held.collect::<Result<_, _>>().expect("held");
        for (records, original) in [&volume, &held]
            .into_iter()
            .flat_map(|records| wal.segments.iter().map(move |of| (records, of)))
        {
            assert_eq!(rebuilt(&lineage(None), records, original.start), *original);
        }
    }
}

#[test]
fn the_last_piece_ends_the_record_whatever_its_length() {
    let start = Lsn(u64::from(SIZE) + 4000);
    for length in (30 << 20..(30 << 20) + 300_000u32).step_by(7) {
        let header = [&length.to_le_bytes()[..], &[0; 20]].concat();
        let record = pgwal::large::LargeRecord::of(start, &header, SIZE).expect("large");
        let near_end = Lsn((record.end().0 - 600_000).next_multiple_of(256 << 10));
        let next = |piece: &Piece| record.piece_after(piece.span.end);
        let pieces: Vec<_> = std::iter::successors(record.piece_after(near_end), next).collect();
        for pair in pieces.windows(2) {
            assert!(
                pair[0].range().end == pair[1].range().start && pair[0].index() < pair[1].index()
            );
        }
        assert!(pieces.iter().all(|piece| piece.range().len() > 8000));
        assert_eq!(pieces.last().map(|last| last.range().end), Some(length as usize));
    }
}

#[test]
fn after_a_crash_at_any_piece_a_new_daemon_goes_on_and_a_new_writer_leaves_the_record_out() {
    let wal = Wal::of(u64::from(SIZE) + 48, &[small(), prepare(), small()]);
    let whole = wal.ship(&mut router(empty()));
    let last_piece = whole.len() - 2;
    // Pieces 4 and 8 end a segment.
    for durable in [1, 2, 4, 5, 8, last_piece - 1, last_piece] {
        let mut volume = whole[..=durable].to_vec();
        let (catalog, last) = (reopened(&volume), whole[durable].span);
        assert_eq!(catalog.ends_within_a_record(last), durable < last_piece);

        let mut resumed = volume.clone();
        let mut tail = wal.tail(catalog.resume_after(last));
        ship(&mut tail, &mut router(catalog.clone()), wal.written(), &mut resumed).expect("stored");
        assert!(resumed == whole, "a daemon that re-attaches after record {durable}");

        let counters = CheckPoint { next_xid: 1000, ..CheckPoint::default() };
        let bytes =
            pgwal::build::shutdown_checkpoint_for(DIALECT, &counters, catalog.link_after(last));
        let span = builder(last.end).push(&bytes);
        let checkpoint = Record::parse(span, bytes).expect("valid");
        volume.push(router(catalog).route(&checkpoint).expect("known"));
        let mut decoder =
            Decoder::new(wal.start, Some(BEFORE), SIZE, Some(SYSTEM), None).dialect(DIALECT);
        while decoder.wants() < span.end {
            let start = pgwal::layout::segment_start(decoder.wants(), SIZE);
            let segment = rebuilt(&lineage(Some(last.end)), &volume, start);
            let from = decoder.wants();
            decoder
                .feed(from, &segment.bytes[from.bytes_since(start) as usize..])
                .expect("in order");
        }
        let replayed: Vec<_> = std::iter::from_fn(|| decoder.next().expect("valid WAL")).collect();
        assert_eq!(replayed.last().map(|record| record.span), Some(span));

        let catalog = reopened(&volume);
        let state =
            catalog.prepared().get(&XID).map(|of| catalog.prepared_state(of).expect("whole"));
        let is_prepared = replayed.iter().any(|record| record.rmid == rm::XACT);
        assert_eq!((is_prepared, state.is_some()), (durable == last_piece, durable == last_piece));
        assert!(state.is_none_or(|state| state[..state.len() - 4] == prepare().main));
        let stored: usize = pages(&volume).values().map(Bytes::len).sum();
        assert_eq!(stored > 10_000, is_prepared, "pieces are kept only for a prepared transaction");
    }
}

#[test]
fn a_large_record_that_postgresql_abandons_is_passed_over_and_a_damaged_one_is_not_stored() {
    let start = Lsn(u64::from(SIZE) + 48);
    let wal = Wal::of(start.0, &[prepare(), draft(rm::XLOG, xlog::NOOP, noise(20_000))]);
    let mut damaged = wal.segments.clone();
    damaged[9].bytes[5000] ^= 1;
    let damaged = Wal::write(start, wal.spans.clone(), damaged);
    let (mut tail, mut volume) = (damaged.tail((BEFORE, start)), Vec::new());
    let error =
        ship(&mut tail, &mut router(empty()), wal.written(), &mut volume).expect_err("damaged");
    assert!(volume.is_empty() && error.to_string().contains("is damaged"), "{error}");

    let (mut after, lost) = (builder(start), Lsn(6 * u64::from(SIZE)));
    after.push_cut_off(BEFORE, lost).expect("possible");
    let main = [start.0.to_le_bytes(), [0; 8]].concat();
    let span = after
        .push(&draft(rm::XLOG, xlog::OVERWRITE_CONTRECORD, main).encode(BEFORE).expect("short"));
    let segments = [&wal.segments[..5], &after.finish()[5..]].concat();
    let volume = Wal::write(start, vec![span], segments).ship(&mut router(empty()));
    assert_eq!(
        volume.iter().map(|record| (record.prev, record.span)).collect::<Vec<_>>(),
        [(BEFORE, span)]
    );
    rebuilt(&lineage(None), &volume, Lsn(3 * u64::from(SIZE)));
}

#[test]
fn a_large_commit_marks_its_subtransactions_at_once_and_drops_relations_over_several_records() {
    let (subxacts, relations, invalidations) = (70_000u32, 140_000u32, 2_000_000u32);
    let xinfo = xact_flags::HAS_SUBXACTS | xact_flags::HAS_RELFILENODES | xact_flags::HAS_INVALS;
    let mut words = vec![77, 0, xinfo, subxacts];
    words.extend(XID + 1..=XID + subxacts);
    words.push(relations);
    words.extend((0..relations).flat_map(|relation| [REL.tablespace, REL.database, relation]));
    words.push(invalidations);
    let mut main: Vec<u8> = words.into_iter().flat_map(u32::to_le_bytes).collect();
    main.extend(noise(16 * invalidations as usize));
    let commit = draft(rm::XACT, xact::COMMIT | xact_flags::HAS_INFO, main);

    let mut catalog = empty();
    for relation in 0..relations {
        let draft = &mut crate::catalog::changes::Draft::new();
        catalog.create_fork(draft, Rel { relation, ..REL }, Fork::Main);
    }
    let mut router = router(catalog);
    let volume = Wal::of(u64::from(SIZE) + 48, &[commit, small()]).ship(&mut router);
    assert!(volume.iter().all(|record| volume::write::limits::check_length(record).is_ok()));
    assert_eq!(router.catalog.forks().count(), 0);
    let [.., last, next] = &volume[..] else { panic!("too few records") };
    assert!(changes(next).count() > 0, "the next record deletes the rest");
    assert_eq!(applied(last), [0, 1, 2].map(|page| Key::Slru(Slru::Xact, page)));
    let body = Record::parse(last.span, last.parts[0].2.clone()).expect("a WAL record");
    let ended = pgwal::effects(&body).expect("known").xact.expect("a commit");
    assert_eq!((ended.xid, ended.subxacts.len(), ended.time), (XID, subxacts as usize, 77));
    assert!(body.bytes.len() < 400_000);
}
