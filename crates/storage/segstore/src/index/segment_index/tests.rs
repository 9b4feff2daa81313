//! Tests of the index beside flushes and gaps.

use bytes::Bytes;
use types::{EngineError, EpochStart, GroupId, MembershipEpoch, SegmentId, Timeline, VolumeId};
use wire::{Batch, Change, Part, PartMeta};

use super::*;

/// A page is the list of what was applied to it.
struct List;

impl Engine for List {
    fn apply(
        &self,
        _: &PageKey,
        page: &mut Vec<u8>,
        _: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        page.extend_from_slice(body);
        Ok(())
    }

    fn replaces(&self, _: &PageKey, _: &[u8]) -> bool {
        false
    }

    fn describe(&self, key: &PageKey) -> String {
        key.to_string()
    }
}

const KEY: PageKey = PageKey::MIN;

fn empty() -> Index {
    let first = EpochStart { epoch: Epoch(1), begins: Lsn::ZERO, timeline: Timeline(1) };
    let history = History::new(vec![first]).expect("ordered");
    let state = SegmentState { history, full: true, ..SegmentState::default() };
    Index::new(state, Lsn::ZERO, Lsn::ZERO, Vec::new())
}

/// Part `number` of ten bytes of log, durable, which adds its number to the page.
fn add(index: &mut Index, number: u64) {
    let span = Span { start: Lsn(number * 10), end: Lsn(number * 10 + 10) };
    let meta = PartMeta { span, prev: Lsn::ZERO, shared: Default::default() };
    let body = Bytes::from(vec![number as u8]);
    let part = Part { meta, changes: vec![Change::Apply(KEY)], body };
    let header = BatchHeader {
        segment: SegmentId { volume: VolumeId(1), group: GroupId(0) },
        epoch: Epoch(1),
        membership: MembershipEpoch(1),
        base: span.start,
        last: span.end,
        vdl: span,
        low_water: Lsn::ZERO,
        watermark: 0,
    };
    let location = Location { life: 1, offset: number * 100, length: 100 };
    index.insert(&PackedBatch::from(&Batch { header, parts: vec![part] }), location);
}

fn page(index: &Index, read_point: u64) -> (Lsn, Bytes) {
    let found = index.collect(&List, &KEY, Lsn(read_point));
    found.build(&List, &KEY).expect("applies").expect("is there")
}

#[test]
fn an_image_kept_while_its_version_is_flushed_hides_no_later_part() {
    let mut index = empty();
    (0..4).for_each(|number| add(&mut index, number));
    // A reader has built the page and comes back late: two parts more, and a flush under way.
    let (version, image) = page(&index, 40);
    (4..6).for_each(|number| add(&mut index, number));
    assert_eq!(index.flush_point(), Lsn(60));
    index.freeze(Lsn(60));
    index.keep_image(&KEY, version, image);
    add(&mut index, 6);
    for read_point in [40, 50, 60, 70] {
        let expected: Vec<u8> = (0..read_point as u8 / 10).collect();
        assert_eq!(page(&index, read_point), (Lsn(read_point), Bytes::from(expected)));
    }
    // Of what came after the flush began, images are kept as ever.
    let (version, image) = page(&index, 70);
    index.keep_image(&KEY, version, image);
    assert_eq!(index.collect(&List, &KEY, Lsn(70)).part_count(), 0);
}

/// A copy that is filled from peers while its writer goes on has ever more parts above the gap: where each
/// part below them moves the rest, this test would not end, and the node answered nobody for minutes.
#[test]
fn a_gap_below_many_parts_is_filled_without_moving_them_each_time() {
    let mut index = empty();
    const PARTS: u64 = 300_000;
    for number in 1..PARTS {
        add(&mut index, PARTS + number);
        add(&mut index, number);
    }
    assert_eq!(index.flush_point(), Lsn::ZERO, "the first part is missing");
    add(&mut index, 0);
    assert_eq!(index.flush_point(), Lsn(PARTS * 10));
    add(&mut index, PARTS);
    assert_eq!((index.flush_point(), index.links.severed()), (Lsn(PARTS * 20), 0));
}

/// The end was read twice: a flush of what came between wrote a file of a few parts, and kept the whole
/// table in memory until then.
#[test]
fn what_comes_between_the_choice_of_a_flush_and_its_beginning_waits_for_the_next() {
    let mut index = empty();
    (0..4).for_each(|number| add(&mut index, number));
    let upto = index.flush_point();
    add(&mut index, 4);
    let table = index.freeze(upto);
    assert_eq!(table.newest_first(&KEY, Lsn::ZERO, Lsn::MAX).count(), 5, "a table is given whole");
    index.publish(Vec::new(), upto, Lsn::ZERO);
    assert!(index.frozen.is_none(), "nothing is left of it");
    add(&mut index, 5);
    assert_eq!(index.flush_point(), Lsn(60));
}
