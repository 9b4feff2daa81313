//! Log holds over a map of pages: limits, interruptions, attachments and the stored format (V17, V18).

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use protocol::holds::{self, HoldError, Scan, Scanned};
use protocol::{Hold, Holds, Record};
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

/// A volume whose records are 100 bytes long and durable at once.
#[derive(Default)]
struct Volume {
    pages: BTreeMap<PageKey, Bytes>,
    holds: Holds,
    last: Span,
}

impl Volume {
    fn next(&self, body: Bytes) -> Record {
        let start = self.last.end.max(Lsn(100));
        let part = |group| (GroupId(group), vec![Change::Apply(PageKey::MIN)], body.clone());
        let span = Span { start, end: start.plus(100) };
        Record { span, prev: self.last.start, parts: vec![part(1), part(2)] }
    }

    fn submit(&mut self, plain: Record) -> Record {
        let mut record = plain.clone();
        self.holds.append(&mut record);
        self.last = record.span;
        for change in record.parts.into_iter().flat_map(|(_, changes, _)| changes) {
            match change {
                Change::Put(key, page) => drop(self.pages.insert(key, page)),
                Change::Delete { from, to } => {
                    self.pages.retain(|key, _| *key < from || *key >= to)
                }
                Change::Apply(_) => {}
            }
        }
        plain
    }

    fn write(&mut self, count: usize) -> Vec<Record> {
        (0..count).map(|_| self.submit(self.next(Bytes::from_static(b"body")))).collect()
    }

    fn hold(&mut self, name: &str, from: u64, limit_bytes: u64) {
        let state = Bytes::from_static(b"state");
        self.holds.put(name, Hold { from: Some(Lsn(from)), limit_bytes, state });
    }

    fn reopen(&mut self) {
        self.holds = Holds::load(self, self.last).expect("loads");
    }

    fn read(&mut self, after: u64) -> Result<Vec<Record>, HoldError> {
        self.held_log(Lsn(after), self.last.end)
    }
}

impl Scan for Volume {
    type Error = HoldError;

    fn scan(&mut self, from: PageKey, to: PageKey) -> Result<Scanned, HoldError> {
        let mut range = self.pages.range(from..to);
        let found = range.by_ref().take(2).map(|(key, page)| (*key, Lsn::ZERO, page.clone()));
        Ok((found.collect(), range.next().map(|(key, _)| *key)))
    }
}

#[test]
fn a_volume_without_holds_has_its_records_unchanged() {
    let mut volume = Volume::default();
    let plain = volume.next(Bytes::from_static(b"body"));
    let mut record = plain.clone();
    volume.holds.append(&mut record);
    assert_eq!(record, plain);
}

#[test]
fn the_slowest_consumer_keeps_the_log_and_the_last_one_leaves_nothing() {
    let mut volume = Volume::default();
    volume.write(2);
    volume.hold("slow", 300, u64::MAX);
    volume.hold("quick", 300, u64::MAX);
    let written = volume.write(5);
    volume.hold("quick", 700, u64::MAX);
    let written = [written, volume.write(1)].concat();
    volume.reopen();
    assert_eq!(volume.read(300), Ok(written.clone()));
    assert_eq!(volume.read(200), Err(HoldError::NotHeld(Lsn(200))), "before any hold");
    assert_eq!(volume.held_log(Lsn(350), Lsn(450)).as_deref(), Ok(&written[..2]));
    volume.holds.remove("slow");
    volume.write(1);
    assert_eq!((volume.holds.floor(), volume.holds.held_bytes()), (Some(Lsn(700)), 300));
    assert_eq!(volume.read(600), Err(HoldError::NotHeld(Lsn(600))));
    volume.holds.remove("quick");
    volume.write(1);
    assert_eq!(volume.pages, BTreeMap::new());
}

#[test]
fn a_hold_beyond_its_limit_keeps_its_state_and_loses_its_log() {
    let mut volume = Volume::default();
    volume.write(1);
    volume.hold("stalled", 200, 300);
    volume.write(3);
    assert!(volume.holds.covers(Lsn(200)));
    volume.reopen();
    volume.write(1);
    assert!(!volume.holds.covers(Lsn(200)));
    assert_eq!(volume.read(200), Err(HoldError::NotHeld(Lsn(200))));
    assert_eq!(volume.pages.len(), 1, "only the hold's own page");
}

#[test]
fn a_writer_that_knows_no_holds_is_noticed_by_the_next_one() {
    let mut volume = Volume::default();
    volume.write(1);
    volume.hold("slot", 200, u64::MAX);
    volume.write(2);
    volume.holds = Holds::default();
    volume.write(1);
    volume.reopen();
    assert!(!volume.holds.covers(Lsn(200)));
    let after = volume.write(1);
    volume.reopen();
    assert!(!volume.holds.covers(Lsn(400)));
    assert_eq!(volume.read(500), Ok(after));
}

#[test]
fn a_record_too_large_to_hold_raises_the_floor() {
    let mut volume = Volume::default();
    volume.write(1);
    volume.hold("slot", 200, u64::MAX);
    volume.submit(volume.next(vec![1; holds::RECORD_BYTES_MAX - 1000].into()));
    assert!(volume.holds.covers(Lsn(200)));
    volume.submit(volume.next(vec![1; holds::RECORD_BYTES_MAX].into()));
    volume.reopen();
    assert_eq!(volume.holds.floor(), Some(Lsn(400)));
}

#[test]
fn a_missing_record_is_an_error_and_not_a_shorter_log() {
    let mut volume = Volume::default();
    volume.write(1);
    volume.hold("slot", 200, u64::MAX);
    volume.write(3);
    let middle = *volume.pages.keys().nth_back(1).expect("held");
    volume.pages.remove(&middle);
    assert_eq!(volume.read(200), Err(HoldError::NotHeld(Lsn(300))));
}

#[test]
fn attachments_stay_as_long_as_the_log_at_their_position() {
    let mut volume = Volume::default();
    volume.holds.attach(Lsn(100), Bytes::from_static(b"not held"));
    volume.write(1);
    volume.hold("slot", 200, u64::MAX);
    let attached = [(Lsn(250), "a"), (Lsn(250), "b"), (Lsn(300), "c")];
    let attached = attached.map(|(position, text)| (position, Bytes::from(text)));
    attached.iter().for_each(|(position, text)| volume.holds.attach(*position, text.clone()));
    volume.write(2);
    assert_eq!(volume.attachments(Lsn::ZERO).as_deref(), Ok(&attached[..]));
    volume.hold("slot", 300, u64::MAX);
    volume.write(1);
    assert_eq!(volume.attachments(Lsn::ZERO).as_deref(), Ok(&attached[2..]));
}

#[test]
fn the_stored_format_is_version_one() {
    let mut volume = Volume::default();
    volume.write(1);
    volume.hold("a", 200, 127);
    volume.write(1);
    let apply = [&[1, 0][..], &[0; 20]].concat();
    let record = [&[1, 100, 100, 2, 1, 1, 4][..], b"body", &apply, &[2, 0], &apply].concat();
    let expected = [&b"\x01\xc8\x01"[..], b"\x01\x01a\x01\xc8\x01\x7f\x05state", &record];
    assert_eq!(volume.pages.values().collect::<Vec<_>>(), expected);
    assert_eq!(holds::decode_hold(&Bytes::from_static(&[2])), Err(HoldError::Version(2)));
}

fn change() -> impl Strategy<Value = Change> {
    let key = || {
        any::<[u8; 20]>().prop_map(|mut key| {
            key[0] &= 0x7f;
            PageKey(key)
        })
    };
    prop_oneof![
        key().prop_map(Change::Apply),
        (key(), any::<Vec<u8>>()).prop_map(|(key, page)| Change::Put(key, page.into())),
        (key(), key()).prop_map(|(from, to)| Change::Delete { from, to }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(17),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_record_is_read_back_as_it_was_and_no_prefix_of_its_page_decodes(
        parts in prop::collection::vec((prop::collection::vec(change(), 0..4), 0..3usize), 1..5),
    ) {
        let mut volume = Volume::default();
        volume.hold("slot", 0, u64::MAX);
        let bodies = ["", "one", "other"].map(Bytes::from);
        let part = |((changes, body), group): ((_, usize), u32)| {
            (GroupId(group), changes, bodies[body].clone())
        };
        let parts = parts.into_iter().zip(0..).map(part).collect();
        let record = volume.submit(Record { parts, ..volume.next(Bytes::new()) });
        prop_assert_eq!(volume.read(0), Ok(vec![record]));
        let (_, page) = volume.pages.last_key_value().expect("held");
        for length in 0..page.len() {
            prop_assert!(holds::decode_record(Lsn(200), &page.slice(..length)).is_err());
        }
    }
}
