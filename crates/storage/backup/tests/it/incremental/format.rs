//! Properties of the objects of format 2.

use std::collections::BTreeMap;

use backup::Time;
use backup::format::delta::{Action, BlockBuilder, Entry, Table, decode_block};
use backup::format::log_table::{LogRef, Page, Point};
use backup::format::manifest::{ChunkRef, Manifest};
use backup::format::root::Root;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use types::{Lsn, PageKey, Span};

fn key(number: u8) -> PageKey {
    PageKey([number; PageKey::SIZE])
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let bytes = || vec(0..2u8, 0..3).prop_map(Bytes::from);
    let action = prop_oneof![
        bytes().prop_map(Action::Apply),
        bytes().prop_map(Action::Put),
        any::<u8>().prop_map(|to| Action::Delete(key(to))),
    ];
    vec((0..8u8, 1..6u64, 0..3u32, action), 1..40).prop_map(|all| {
        let entry = |(at, end, order, action): (u8, u64, u32, Action)| {
            let entry = Entry {
                key: key(at),
                span: Span { start: Lsn(end - 1), end: Lsn(end) },
                order,
                action,
            };
            (entry.rank(), entry)
        };
        all.into_iter().map(entry).collect::<BTreeMap<_, _>>().into_values().collect()
    })
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn a_block_and_its_table_survive_encoding_and_a_changed_one_never_panics(
        entries in entries(),
        (at, bit) in (any::<prop::sample::Index>(), 0..8u8),
    ) {
        let mut block = BlockBuilder::default();
        entries.iter().for_each(|entry| block.push(entry));
        let (bounds, mut content) = block.finish().expect("entries");
        prop_assert!(entries.iter().all(|entry| bounds.join(entry.bounds()) == bounds));
        prop_assert_eq!(decode_block(content.clone().into()), Ok(entries));
        let table = Table(vec![(bounds, 0..7), (bounds, 7..9)]);
        prop_assert_eq!(Table::decode(table.encode().into()), Ok(table));
        let at = at.index(content.len());
        content[at] ^= 1u8 << bit;
        for content in [&content[..], &content[..at]].map(Bytes::copy_from_slice) {
            decode_block(content.clone()).ok();
            Table::decode(content.clone()).ok();
            prop_assert!(Root::decode(content.clone()).is_err() && Manifest::decode(content.clone()).is_err());
            Page::decode(content).ok();
        }
    }

    #[test]
    fn a_log_objects_name_parses_back(
        (generation, number, record, watermark, groups) in (any::<u64>(), 0..1u64 << 48, 0..u64::MAX, any::<u64>(), any::<u32>()),
        (through, committed, bytes) in any::<(i64, i64, u64)>(),
        noise in "[0-9a-f]{16}-[0-9a-f]{12}(\\.[0-9a-f+é]{0,17}){0,9}",
    ) {
        let point = Point { record: Lsn(record), end: Lsn(record + 1), watermark, groups, next_log: number + 1 };
        let log = LogRef { generation, point, through: Time(through), committed: Time(committed), bytes, stored: bytes };
        prop_assert_eq!(LogRef::parse(&log.entry()), Some(log));
        prop_assert!(log.entry().len() < 200);
        prop_assert!(LogRef::parse(&noise).is_none_or(|log| log.entry() == noise));
    }

    #[test]
    fn each_key_belongs_to_the_last_chunk_that_is_old_enough(
        chunks in vec((0..12u8, 1..6u8, 0..5u64), 0..12),
        position in 0..5u64,
    ) {
        let chunk = |(from, length, read_point): (u8, u8, u64)| {
            let empty = Manifest::of_empty_group().chunks.remove(0);
            ChunkRef { from: key(from), to: key(from + length), read_point: Lsn(read_point), ..empty }
        };
        let manifest = Manifest { chunks: chunks.into_iter().map(chunk).collect(), runs: Vec::new() };
        let encoded = serde_json::to_vec(&manifest).expect("plain values");
        prop_assert_eq!(Manifest::decode(encoded.into()), Ok(manifest.clone()));
        let visible = manifest.visible(Lsn(position));
        for page in (0..20).map(key) {
            let has = |chunk: &ChunkRef| (chunk.from..chunk.to).contains(&page) && chunk.read_point <= Lsn(position);
            let found: Vec<usize> = visible.iter().filter(|(keys, _)| keys.contains(&page)).map(|(_, at)| *at).collect();
            prop_assert_eq!(found, Vec::from_iter(manifest.chunks.iter().rposition(has)));
        }
    }
}

#[test]
fn a_large_record_of_many_pages_is_stored_once() {
    let (body, mut block) = (Bytes::from(vec![7; 100_000]), BlockBuilder::default());
    for at in 0..32 {
        let span = Span { start: Lsn(1), end: Lsn(2) };
        let entry =
            Entry { key: key(at), span, order: at.into(), action: Action::Apply(body.clone()) };
        assert!(block.has_room(&entry, 4096));
        block.push(&entry);
    }
    assert!(block.finish().expect("entries").1.len() < 102_000);
}
