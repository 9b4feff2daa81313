//! Pages that are made by hand, and random ones.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Author, Outcome, SAVED_BYTES_MAX, TablePage};
use crate::page::{PAGE_SIZE, Page};
use crate::tuple::{HEAP_ITEMS_MAX, HeapTuple, SPECULATIVE, Tid, bits, heap_tuple};

const BLOCK: u32 = 70_000;

#[derive(Clone, Copy, Debug)]
struct Row {
    xmin: u32,
    xmax: u32,
    command: u32,
    infomask: u16,
}

fn inserted(xmin: u32, command: u32) -> Row {
    Row { xmin, xmax: 0, command, infomask: bits::XMAX_INVALID }
}

fn deleted(xmin: u32, xmax: u32, infomask: u16) -> Row {
    Row { xmin, xmax, command: 0, infomask }
}

fn page_of(rows: &[Row]) -> [u8; PAGE_SIZE] {
    let mut bytes = [0; PAGE_SIZE];
    let mut page = Page::new(&mut bytes);
    page.init(0);
    for (item, row) in (1..).zip(rows) {
        let mut tuple = heap_tuple((0, 0, 24), row.xmin, Tid { block: BLOCK, item }, 1);
        tuple.push(0);
        let mut header = HeapTuple::of(&mut tuple).unwrap();
        header.set_xmax(row.xmax).unwrap();
        header.set_field3(row.command).unwrap();
        header.set_infomask(row.infomask).unwrap();
        page.put_item_at(item, &tuple).unwrap();
    }
    bytes
}

fn saved(rows: &[Row], is_running: impl FnMut(Author) -> bool) -> Vec<u8> {
    TablePage::of(&mut page_of(rows)).unwrap().command_ids(is_running)
}

fn outcome_of(xid: u32) -> Option<Outcome> {
    match xid {
        10..20 => Some(Outcome::Committed),
        20..30 => Some(Outcome::Aborted),
        _ => None,
    }
}

#[test]
fn a_load_takes_a_few_bytes_whether_its_rows_come_together_or_one_by_one() {
    let together: Vec<Row> = (0..200).map(|_| inserted(9, 300)).collect();
    let one_by_one: Vec<Row> = (0..200).map(|row| inserted(9, 100_000 + 2 * row)).collect();
    assert_eq!((saved(&together, |_| true).len(), saved(&one_by_one, |_| true).len()), (6, 7));
}

#[test]
fn nothing_is_saved_for_ended_transactions_lockers_or_a_first_command() {
    let running = |author| author == Author::Transaction(9);
    let locked = Row { command: 4, ..deleted(8, 9, bits::XMAX_LOCK_ONLY | bits::XMAX_EXCL_LOCK) };
    assert!(saved(&[inserted(8, 5), inserted(9, 0), locked], running).is_empty());
    assert!(!saved(&[deleted(9, 9, bits::COMBOCID)], running).is_empty(), "combo ID zero");
    assert!(!saved(&[Row { command: 1, ..deleted(8, 9, 0) }], running).is_empty());
    let shared = Row { command: 1, ..deleted(8, 77, bits::XMAX_IS_MULTI) };
    assert!(!saved(&[shared], |author| author == Author::Unknown).is_empty());
}

#[test]
fn an_undecided_insertion_is_found() {
    let mut bytes = page_of(&[inserted(8, 0), inserted(9, 0)]);
    let mut page = Page::new(&mut bytes);
    let token = Tid { block: 1, item: SPECULATIVE };
    HeapTuple::of(page.item_mut(2).unwrap()).unwrap().set_ctid(token).unwrap();
    let page = TablePage::of(&mut bytes).unwrap();
    assert_eq!(page.speculative_inserters().collect::<Vec<_>>(), [9]);
}

#[test]
fn hints_are_those_that_a_reader_would_set() {
    let (committed, lock) = (bits::XMIN_COMMITTED, bits::XMAX_LOCK_ONLY | bits::XMAX_KEYSHR_LOCK);
    let frozen = Row { infomask: bits::XMIN_FROZEN | bits::XMAX_INVALID, ..inserted(20, 0) };
    let cases = [
        (inserted(10, 0), committed),
        (inserted(20, 0), bits::XMIN_INVALID),
        (inserted(30, 0), 0),
        (frozen, 0),
        (deleted(10, 11, 0), committed | bits::XMAX_COMMITTED),
        (deleted(10, 21, 0), committed | bits::XMAX_INVALID),
        (deleted(10, 31, 0), committed),
        (deleted(20, 20, 0), bits::XMIN_INVALID),
        (deleted(10, 11, lock), committed),
        (deleted(10, 11, bits::XMAX_IS_MULTI), committed),
    ];
    let mut bytes = page_of(&cases.map(|(row, _)| row));
    assert!(TablePage::of(&mut bytes).unwrap().set_hints(BLOCK, outcome_of));
    let hinted = cases.map(|(row, hints)| Row { infomask: row.infomask | hints, ..row });
    assert!(bytes == page_of(&hinted));
    assert!(!TablePage::of(&mut bytes).unwrap().set_hints(BLOCK, outcome_of), "a second time");
}

#[test]
fn the_prune_hint_names_the_oldest_deleter_that_is_left() {
    let after = |rows: &[Row]| {
        let mut bytes = page_of(rows);
        Page::new(&mut bytes).set_prune_xid(5);
        TablePage::of(&mut bytes).unwrap().set_hints(BLOCK, outcome_of);
        Page::new(&mut bytes).prune_xid()
    };
    assert_eq!(after(&[inserted(10, 0), deleted(10, 21, 0)]), 0);
    assert_eq!(after(&[deleted(10, 31, 0), deleted(10, 12, 0)]), 12);
    assert_eq!(after(&[inserted(20, 0)]), 5, "an aborted row is there to prune");
}

#[test]
fn items_of_another_format_are_left_alone() {
    let mut bytes = page_of(&[inserted(10, 0)]);
    assert!(!TablePage::of(&mut bytes).unwrap().set_hints(BLOCK + 1, outcome_of), "not its ctid");
    bytes[PAGE_SIZE - 2] = 32; // the data's offset
    assert!(TablePage::of(&mut bytes).is_none());
    Page::new(&mut bytes).init(16);
    assert!(TablePage::of(&mut bytes).is_none());
    assert!(TablePage::of(&mut [0; PAGE_SIZE]).is_none());
}

fn rows() -> impl Strategy<Value = Vec<Row>> {
    let command = prop_oneof![0..3u32, any::<u32>()];
    let row = (8..10u32, command, any::<bool>()).prop_map(|(xmin, command, is_combo)| Row {
        infomask: bits::XMAX_INVALID | if is_combo { bits::COMBOCID } else { 0 },
        ..inserted(xmin, command)
    });
    prop::collection::vec(row, 0..=usize::from(HEAP_ITEMS_MAX))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn exactly_the_running_transaction_s_ids_come_back(rows in rows()) {
        let saved = saved(&rows, |author| author == Author::Transaction(9));
        prop_assert!(saved.len() <= SAVED_BYTES_MAX);
        let replayed = |row: &Row| inserted(row.xmin, 0);
        let mut bytes = page_of(&rows.iter().map(replayed).collect::<Vec<_>>());
        TablePage::of(&mut bytes).unwrap().restore_command_ids(&saved).unwrap();
        let expected = rows.iter().map(|row| if row.xmin == 9 { *row } else { replayed(row) });
        prop_assert!(bytes == page_of(&expected.collect::<Vec<_>>()));
    }

    #[test]
    fn damaged_pages_and_saved_bytes_cause_no_panic(
        rows in rows(),
        damage in prop::collection::vec((0..PAGE_SIZE, any::<u8>()), 0..4),
        saved in prop::collection::vec(any::<u8>(), 0..24),
    ) {
        let mut bytes = page_of(&rows);
        damage.into_iter().for_each(|(at, byte)| bytes[at] = byte);
        if let Some(mut page) = TablePage::of(&mut bytes) {
            prop_assert!(page.command_ids(|_| true).len() <= SAVED_BYTES_MAX);
            page.restore_command_ids(&saved).ok();
            page.set_hints(BLOCK, outcome_of);
        }
    }
}
