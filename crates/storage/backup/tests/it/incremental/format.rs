//! Properties of the objects of formats 2 and 3.

use backup::Time;
use backup::format::batch_log::BatchLog;
use backup::format::delta::{Table, decode_block};
use backup::format::id::Id;
use backup::format::log_table::{LogRef, Page, Point};
use backup::format::manifest::{ChunkRef, Manifest};
use backup::format::root::Root;
use backup::format::save::{FileParts, Save, UNIT_BYTES, put_units, stored_range, take_units};
use backup::format::save_table::SavePage;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use types::{GroupId, Lsn, PageKey, Span};

fn key(number: u8) -> PageKey {
    PageKey([number; PageKey::SIZE])
}

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..20).prop_map(Bytes::from)
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn batches_and_a_save_survive_encoding_and_changed_ones_never_panic(
        batches in vec((0..9u64, bytes()), 0..4),
        (files, layers) in (vec((any::<u128>(), 0..99u64, 1..9u32), 0..4), bytes()),
        (at, bit) in (any::<Index>(), 0..8u8),
    ) {
        let batches = batches.into_iter().map(|(upto, batch)| (Lsn(upto), batch)).collect();
        let after = Span { start: Lsn(1), end: Lsn(2) };
        let log = BatchLog { after, end: Lsn(9), watermark: 3, archived: Time(4), batches };
        let file = |(identity, bytes, part_bytes)| (identity, FileParts { first: Id::default(), bytes, part_bytes });
        let save = Save { group: GroupId(1), flushed: Lsn(2), files: files.into_iter().map(file).collect(), layers };
        let length: u64 = save.files.iter().map(|(_, file)| file.bytes).sum();
        prop_assert_eq!(save.parts().map(|(_, bytes)| bytes).sum::<u64>(), length);
        let encoded = [log.encode(), save.encode()];
        prop_assert_eq!(BatchLog::decode(encoded[0].clone().into()), Ok(log));
        prop_assert_eq!(Save::decode(encoded[1].clone().into()), Ok(save));
        for mut content in encoded {
            let at = at.index(content.len());
            content[at] ^= 1u8 << bit;
            for content in [&content[..], &content[..at]].map(Bytes::copy_from_slice) {
                BatchLog::decode(content.clone()).ok();
                Save::decode(content.clone()).map(|save| save.parts().count()).ok();
                decode_block(content.clone()).ok();
                Table::decode(content.clone()).ok();
                prop_assert!(Root::decode(content.clone()).is_err() && Manifest::decode(content.clone()).is_err());
                prop_assert!(Page::decode(content.clone()).is_err() && SavePage::decode(content).is_err());
            }
        }
    }

    #[test]
    fn any_range_of_a_part_reads_back_and_no_change_within_it_passes(
        length in prop_oneof![1..3 * UNIT_BYTES, Just(2 * UNIT_BYTES)],
        (from, to, at) in any::<(Index, Index, Index)>(),
    ) {
        let part: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        let mut object = Vec::new();
        part.chunks(2 * UNIT_BYTES as usize).for_each(|next| put_units("key", &mut object, next));
        let from = from.index(part.len());
        let to = from + 1 + to.index(part.len() - from);
        let wanted = from as u64..to as u64;
        let range = stored_range(&wanted, length);
        let mut stored = object[range.start as usize..range.end as usize].to_vec();
        let read = |key, stored: &[u8]| {
            let mut out = Vec::new();
            take_units((key, length), &wanted, stored, &mut out).map(|()| out)
        };
        prop_assert_eq!(read("key", &stored), Ok(part[from..to].to_vec()));
        let at = at.index(stored.len());
        prop_assert!(read("other", &stored).is_err() && read("key", &stored[..at]).is_err());
        stored[at] ^= 1;
        prop_assert!(read("key", &stored).is_err());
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
