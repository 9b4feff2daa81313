//! Objects decode to what was encoded, and damage is an error, never a panic or another value.

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use protocol::Record;
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

use backup::format::chunk::{Chunk, Contents, Extent};
use backup::format::envelope::{open, seal};
use backup::format::index::Index;
use backup::format::log::LogObject;
use backup::time::Time;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(0..2u8, 0..3).prop_map(Bytes::from)
}

fn key() -> impl Strategy<Value = PageKey> {
    (0..255u8).prop_map(|byte| PageKey([byte; PageKey::SIZE]))
}

fn log_object() -> impl Strategy<Value = LogObject> {
    let change = prop_oneof![
        key().prop_map(Change::Apply),
        (key(), bytes()).prop_map(|(key, page)| Change::Put(key, page)),
        (key(), key()).prop_map(|(from, to)| Change::Delete { from, to }),
    ];
    let parts = btree_map(0..9u32, (vec(change, 0..3), bytes()), 1..4);
    (vec((0..40u64, 1..99u64, parts), 0..5), any::<u64>()).prop_map(|(records, watermark)| {
        let after = Span { start: Lsn(8), end: Lsn(16) };
        let mut last = after;
        let records = records.into_iter().map(|(gap, length, parts)| {
            let (prev, start) = (last.start, last.end.plus(gap));
            last = Span { start, end: start.plus(length) };
            let parts = parts.into_iter().map(|(of, (changes, body))| (GroupId(of), changes, body));
            Record { span: last, prev, parts: parts.collect() }
        });
        LogObject { after, watermark, archived: Time(-1), records: records.collect() }
    })
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn a_log_object_survives_and_any_content_is_safe(
        object in log_object(), at in any::<usize>(), byte in any::<u8>(),
    ) {
        let mut content = object.encode();
        prop_assert_eq!(LogObject::decode(content.clone().into()), Ok(object));
        let at = at % content.len();
        content[at] = byte;
        for content in [Bytes::copy_from_slice(&content[..at]), content.into()] {
            LogObject::decode(content.clone()).ok();
            Chunk::decode(content.clone()).ok();
            Contents::decode(content.clone()).ok();
            prop_assert!(Index::decode(content).is_err());
        }
    }

    #[test]
    fn a_table_of_contents_survives_and_never_ends_within_a_group(
        groups in vec(btree_map(1..255u8, any::<u64>(), 1..5), 1..4),
    ) {
        let mut contents = Contents::default();
        for (group, cuts) in (0..).map(GroupId).zip(groups) {
            let mut from = PageKey::MIN;
            for (byte, read_point) in cuts.into_iter().chain([(255, 9)]) {
                let to = PageKey([byte; PageKey::SIZE]);
                contents.0.push(Extent { group, from, to, read_point: Lsn(read_point) });
                from = to;
            }
        }
        prop_assert_eq!(Contents::decode(contents.encode().into()), Ok(contents.clone()));
        contents.0.pop();
        prop_assert!(Contents::decode(contents.encode().into()).is_err());
    }

    #[test]
    fn a_chunk_survives(pages in btree_map(key(), bytes(), 0..9)) {
        let (from, to, pages) = (PageKey::MIN, PageKey::MAX, pages.into_iter().collect());
        let chunk = Chunk { group: GroupId(3), from, to, read_point: Lsn(9), pages };
        prop_assert_eq!(Chunk::decode(chunk.encode().into()), Ok(chunk));
    }

    #[test]
    fn an_envelope_opens_only_unchanged_and_under_its_key(
        content in vec(any::<u8>(), 0..200), at in any::<usize>(), bit in 0..8u8,
    ) {
        let object = seal("a", &content);
        prop_assert_eq!(open("a", object.clone()), Ok(Bytes::from(content)));
        prop_assert!(open("b", object.clone()).is_err());
        let (at, mut flipped) = (at % object.len(), object.to_vec());
        flipped[at] ^= 1 << bit;
        prop_assert!(open("a", flipped.into()).is_err());
        prop_assert!(open("a", object.slice(..at)).is_err());
    }
}
