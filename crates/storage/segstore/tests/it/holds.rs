//! Held log (`protocol` V17) outlives the hot log, a loss of power and a copy to a blank member, and its release
//! frees the space.

use bytes::Bytes;
use env::{MemDisk, Survive};
use protocol::holds::{HoldError, Scan, Scanned};
use protocol::{Hold, Holds, Record};
use segstore::{Chain, SegmentState, Store};
use types::{GroupId, Lsn, PageKey, Span};

use crate::common::*;

/// A writer whose records all have their only part in the test's segment.
struct Writer {
    model: Model,
    holds: Holds,
    last: Span,
}

impl Writer {
    fn new() -> Writer {
        Writer { model: Model::new(), holds: Holds::default(), last: Span::ZERO }
    }

    fn hold(&mut self, from: Lsn) {
        let state = Bytes::from_static(b"state");
        self.holds.put("consumer", Hold { from: Some(from), limit_bytes: u64::MAX, state });
    }

    /// Writes one record and returns it as it was before it was held.
    fn append(&mut self, store: &Store) -> Record {
        let body = dense_body(self.model.next, 400);
        let mut batch = self.model.batch(vec![(vec![apply(self.model.next % 5)], body)]);
        let part = &mut batch.parts[0];
        let parts = vec![(GroupId(0), part.changes.clone(), part.body.clone())];
        let plain = Record { span: part.meta.span, prev: self.last.start, parts };
        let mut record = plain.clone();
        self.holds.append(&mut record);
        (part.changes, self.last) = (record.parts.remove(0).1, plain.span);
        store.append(&[batch_entry(batch)]).expect("appends");
        plain
    }

    /// Writes durable records and lets the store do its background work.
    fn write(&mut self, store: &Store, count: usize) -> Vec<Record> {
        let one = |_| {
            let record = self.append(store);
            self.model.settle(Lsn::MAX);
            store.advance(SEGMENT, &self.model.report());
            work_off(store);
            record
        };
        (0..count).map(one).collect()
    }
}

struct Pages<'a>(&'a Store);

impl Scan for Pages<'_> {
    type Error = HoldError;

    fn scan(&mut self, from: PageKey, to: PageKey) -> Result<Scanned, HoldError> {
        Ok(self.0.scan(SEGMENT, &from, &to, Lsn::MAX, 4000).expect("scans"))
    }
}

#[test]
fn held_log_outlives_the_hot_log_a_loss_of_power_and_the_replacement_of_a_member() {
    let (disk, mut writer) = (MemDisk::new(), Writer::new());
    let store = create(&disk, small());
    writer.hold(Lsn::ZERO);
    let written = writer.write(&store, 400);
    let end = writer.last.end;
    let hot = store.read_chain(SEGMENT, Lsn::ZERO, end, 1).expect("reads");
    assert!(matches!(hot, Chain::Forgotten(_)), "the hot log is not made longer");
    let (store, _) = open(&disk.crash(Survive::Nothing), small()).expect("opens");
    assert_eq!(Pages(&store).held_log(Lsn::ZERO, end), Ok(written.clone()));

    store.advance(SEGMENT, &writer.model.report());
    store.flush_segment(SEGMENT).expect("flushes");
    let blank = try_create(&MemDisk::new(), small()).expect("creates");
    blank.add_segment(&spec(SEGMENT), &SegmentState::default()).expect("adds");
    let export = store.export(SEGMENT).expect("exports");
    let mut install = blank.begin_install(SEGMENT, &export.manifest).expect("begins");
    while let Some(want) = install.want() {
        let bytes = export.read(want.file, want.offset, want.length).expect("reads");
        install.supply(&bytes).expect("supplies");
    }
    blank.finish_install(install).expect("installs");
    assert_eq!(Pages(&blank).held_log(Lsn::ZERO, end), Ok(written));
    let loaded = Holds::load(&mut Pages(&blank), writer.last).expect("loads");
    assert!(loaded.iter().eq(writer.holds.iter()) && loaded.covers(Lsn::ZERO));
}

#[test]
fn a_release_that_a_new_epoch_truncates_releases_nothing() {
    let mut writer = Writer::new();
    let store = create(&MemDisk::new(), small());
    writer.hold(Lsn::ZERO);
    let (written, durable) = (writer.write(&store, 50), writer.last);
    writer.holds.remove("consumer");
    writer.append(&store);
    work_off(&store);
    let state = segstore::LogEntry::State(writer.model.reopen());
    store.append(&[(SEGMENT, state)]).expect("appends");
    assert_eq!(Pages(&store).held_log(Lsn::ZERO, durable.end), Ok(written));
}

#[test]
fn released_log_gives_its_space_back() {
    let mut writer = Writer::new();
    let store = create(&MemDisk::new(), small());
    writer.hold(Lsn::ZERO);
    writer.write(&store, 400);
    let held = store.stats().file_bytes;
    assert!(held > 400 * 400, "{held} bytes of page files");
    for _ in 0..40 {
        writer.hold(writer.last.end);
        writer.write(&store, 10);
    }
    let left = store.stats().file_bytes;
    assert!(left < held / 8, "{left} of {held} bytes are left");
}
