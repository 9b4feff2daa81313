//! Generated input for MySQL's redo. `crates/testing/mysql-oracle` compares it with a real server.

use innodb::Error;
use innodb::log::PageId;
use innodb::mysql::log::{
    BLOCK_BYTES, FILE_HEADER_BYTES, FreshLog, Mtrs, Position, Record, Records, Tail,
};
use innodb::mysql::{Counters, page};
use innodb::page::PAGE_BYTES;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const ID: PageId = PageId { space: 5, page: 3 };
/// The page's id, and an index of compact rows with one field of four bytes.
const INDEX: &[u8] = b"\x05\x03\x01\x01\0\x01\0\x01\x80\x04";
/// After the lowest row, a row of five bytes of header and four of data.
const ROW: &[u8] = b"\0\x63\x13\0\x05\0\0\0\0\0\0abcd";

/// Fills an index page, and then deletes a row, reorganizes it and deletes the rows from one on.
fn index_records() -> Vec<u8> {
    let insert = [&[67], INDEX, ROW].concat();
    let changes = [&[69], INDEX, b"\0\x7d", &[72], INDEX, &[75], INDEX, b"\0\x86"].concat();
    [&b"\x3b\x05\x03\x25\x05\x03"[..], &insert.repeat(30), &changes].concat()
}

/// A mini-transaction that sets the auto-increment counter of a table.
fn counter(table: u8, version: u8, value: u8) -> [u8; 5] {
    [0xbe, table, version, 2, value]
}

#[test]
fn a_record_of_an_unknown_type_is_named() {
    for kind in [3, 48, 77] {
        let record = [kind, 5, 3, 0, 0];
        let outcome = Records::new(&record).next();
        assert!(
            matches!(outcome, Some(Err(Error::Unsupported(what))) if what.contains(&kind.to_string()))
        );
    }
}

#[test]
fn a_lowered_counter_stays_lowered() {
    let mut counters = Counters::default();
    for record in Records::new(&[counter(7, 1, 100), counter(7, 2, 5), counter(7, 1, 101)].concat())
    {
        let Ok(Record::Counter(found)) = record else { panic!("{record:?}") };
        counters.add(found);
    }
    assert_eq!(counters.encode(7), counter(7, 2, 5));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(88), cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn damaged_records_give_an_error_or_a_whole_page(damage in vec((any::<prop::sample::Index>(), any::<u8>()), 0..5)) {
        let (mut records, mut content) = (index_records(), Vec::new());
        let is_intact = damage.is_empty();
        damage.into_iter().for_each(|(at, byte)| *at.get_mut(&mut records) = byte);
        let outcome = page::apply(ID, &mut content, &records, 1);
        prop_assert!(if outcome.is_ok() { content.len() == PAGE_BYTES } else { !is_intact }, "{outcome:?}");
    }

    #[test]
    fn a_mini_transaction_that_is_cut_short_is_not_returned(cut in any::<prop::sample::Index>()) {
        let mtr = [index_records(), vec![31]].concat();
        let stream = [&mtr[..], &mtr[..cut.index(mtr.len())]].concat();
        let found: Vec<_> = Mtrs::new(Position(0), &stream).map(|mtr| mtr.map(|mtr| mtr.records)).collect();
        prop_assert_eq!(found, [Ok(&mtr[..])]);
    }

    #[test]
    fn a_fresh_log_begins_above_all_pages_and_has_its_counters(lsn in 0..1u64 << 48, tables in 0..400usize, step in 1..4usize) {
        let counters = counter(7, 1, 100).repeat(tables);
        let log = FreshLog::new(lsn, &counters);
        let (header, blocks) = log.bytes.split_at(FILE_HEADER_BYTES as usize);
        let start = Tail::new(Position(0)).accept(0, header)?.checkpoint.expect("it has one");
        prop_assert!(start.lsn() > lsn && start.plus(counters.len()) == log.next);
        let (mut tail, mut read) = (Tail::new(start), Vec::new());
        for written in blocks.chunks(step * BLOCK_BYTES) {
            read.extend(tail.accept(FILE_HEADER_BYTES, written)?.bytes);
        }
        prop_assert_eq!(read, counters);
    }
}
