//! Generated input: damaged records, unknown records, and a model of the server's two log buffers.

use innodb::body::{self, Body};
use innodb::keys::{CHUNK_BYTES, Key};
use innodb::log::{FreshLog, Mtrs, PageId, RING_START, Record, Records, Ring, Tail};
use innodb::{Error, InnoDb, page};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use types::{Engine as _, Span};

const ID: PageId = PageId { space: 5, page: 3 };
const BLOCK: usize = 512;
const RING: Ring = Ring { first_lsn: 1 << 20, file_bytes: RING_START + 16 * BLOCK as u64 };

/// A record for [`ID`] of this kind.
fn record(kind: u8, payload: &[u8]) -> Vec<u8> {
    let head = match payload.len() + 2 {
        short @ ..16 => vec![kind << 4 | short as u8],
        long => vec![kind << 4, (long - 14) as u8],
    };
    [&head[..], &[5, 3], payload].concat()
}

/// An index page with some rows, so that damaged records get past the first checks.
fn index_page(is_compact: bool) -> Vec<u8> {
    let insert: &[u8] = if is_compact { b"\x06\0\0\0\0row" } else { b"\x04\0\x04\0\0\x03row" };
    let start = [record(1, &[]), record(2, &[is_compact.into()])].concat();
    let mut content = Vec::new();
    page::apply(ID, &mut content, &[start, record(2, insert).repeat(30)].concat(), 1)
        .expect("valid");
    content
}

#[test]
fn an_unknown_record_is_an_error_that_names_it() {
    for (records, name) in [
        (record(6, &[1]), "RESERVED"),
        (record(7, &[0, 1, 2, 3, 4]), "OPTION"),
        (record(2, &[10]), "TRIM_PAGES"),
        (record(2, &[77]), "subtype 77"),
        (vec![0xc3, 5, 0, b'x'], "file record 0xc0"),
    ] {
        let body = Body::Redo { end_lsn: 9, records: &records }.encode(None);
        let applied =
            InnoDb.apply(&Key::Page(ID).encode(), &mut index_page(true), Span::ZERO, &body);
        let error = applied.expect_err(name).to_string();
        assert!(error.contains(name) && error.contains("tablespace 5 page 3"), "{error}");
    }
}

#[test]
fn a_page_is_built_without_decoding_the_records_of_others() {
    // A write to page 4, and a record for the same page that cannot be decoded.
    let other = [0x34, 5, 4, 100, b'x', 0xe1, 1];
    let write = [&record(3, &[100, b'a'])[..], &[0xb2, 0, b'b']].concat();
    let records = [&other[..], &record(1, &[]), &other, &write, &other].concat();
    let mut content = Vec::new();
    page::apply(ID, &mut content, &records, 1).expect("valid");
    assert_eq!(&content[99..103], b"\0ab\0");
    assert!(page::replaces(ID, &records));
    assert!(page::apply(PageId { page: 4, ..ID }, &mut content, &records, 1).is_err());
    assert!(page::apply(ID, &mut content, &records[..records.len() - 1], 1).is_err());
}

#[test]
fn a_change_to_a_page_that_does_not_exist_is_an_error() {
    let applied = page::apply(ID, &mut Vec::new(), &record(3, &[40, 1]), 1);
    assert!(matches!(applied, Err(Error::Mismatch(_))), "{applied:?}");
}

#[test]
fn a_chunk_takes_writes_and_lengths_within_its_size() {
    let (key, mut chunk) = (Key::Chunk(1, 2).encode(), Vec::new());
    let mut apply =
        |body: Body<'_>| InnoDb.apply(&key, &mut chunk, Span::ZERO, &body.encode(Some(7)));
    apply(Body::Write { at: 2, bytes: b"abc" })
        .and_then(|()| apply(Body::Resize(4)))
        .expect("inside");
    apply(Body::Write { at: CHUNK_BYTES as u64, bytes: b"x" }).expect_err("outside");
    assert_eq!(chunk, b"\0\0ab");
    assert_eq!(
        [Some(7), None].map(|time| body::time(&Body::Catalog.encode(time))),
        [Some(7), None]
    );
}

#[test]
fn a_write_that_skips_or_rewrites_the_log_is_refused() {
    let mut block = mtr(RING.first_lsn, 3);
    block.resize(BLOCK, 0);
    let mut tail = Tail::new(RING, RING.first_lsn);
    tail.clone().accept(RING_START + BLOCK as u64, &block).expect_err("a gap");
    tail.accept(RING_START, &block).expect("the first block");
    block[4] ^= 0x55;
    tail.accept(RING_START, &block).expect_err("changed");
}

/// A mini-transaction at `lsn` whose bytes depend only on its size, so that old ones look like new ones.
fn mtr(lsn: u64, size: usize) -> Vec<u8> {
    let records = record(3, &vec![9; 2 + size % 3]).repeat(size);
    let trailer = [RING.lap(lsn + records.len() as u64)];
    [&records[..], &trailer, &crc32c::crc32c(&records).to_be_bytes()].concat()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(28), ..ProptestConfig::default() })]

    #[test]
    fn no_record_causes_a_panic(
        is_compact: bool,
        records in vec((0..6u8, 0..11u8, vec(prop_oneof![0..40u8, any::<u8>()], 0..12)), 1..20),
    ) {
        let mut content = index_page(is_compact);
        for (kind, subtype, rest) in records {
            let records = record(kind.max(2), &[&[subtype][..], &rest].concat());
            page::apply(ID, &mut content, &records, 2).ok();
        }
    }

    #[test]
    fn a_fresh_log_decodes_whatever_its_files(lsn in 0..1u64 << 60, files in vec((any::<u32>(), 0..20_000usize), 0..20)) {
        let path = vec![b'x'; 20_000];
        let log = FreshLog::new(lsn, 8 << 20, files.iter().map(|(space, length)| (*space, &path[..*length])));
        let mtrs: Vec<_> = Mtrs::new(&log.bytes[RING_START as usize..]).collect();
        let records: Vec<_> = mtrs.iter().flat_map(|mtr| Records::new(mtr.records)).collect();
        prop_assert_eq!(records, vec![Ok(Record::Checkpoint); files.len() + 1]);
        prop_assert_eq!(log.ring.first_lsn + mtrs.last().unwrap().end as u64, log.next_lsn);
        prop_assert!(log.ring.first_lsn >= lsn);
    }

    /// Each round appends some mini-transactions and writes them. During a write of one block, another thread has
    /// stored the first `racing` bytes of the next one over the end marker.
    #[test]
    fn the_tail_yields_exactly_the_log_under_races_and_laps(
        rounds in vec((vec(prop_oneof![9 => 1..4usize, 1 => 1..150usize], 1..4), 0..30usize), 1..150),
    ) {
        let (mut live, mut spare) = (vec![0; 16 * BLOCK], vec![0; 16 * BLOCK]);
        let (mut log, mut shipped, mut base) = (Vec::new(), Vec::new(), 0);
        let mut tail = Tail::new(RING, RING.first_lsn);
        for (round, (sizes, racing)) in rounds.iter().enumerate() {
            for size in sizes {
                let bytes = mtr(RING.first_lsn + log.len() as u64, *size);
                live[log.len() - base..][..bytes.len()].copy_from_slice(&bytes);
                log.extend(bytes);
            }
            let (used, offset) = (log.len() - base, RING.offset(RING.first_lsn + base as u64));
            live[used] = 0;
            if used >= BLOCK {
                let whole = used / BLOCK * BLOCK;
                spare[..used - whole].copy_from_slice(&live[whole..used]);
                base += whole;
            } else if let Some((sizes, _)) = rounds.get(round + 1) {
                let next = mtr(RING.first_lsn + log.len() as u64, sizes[0]);
                let stored = next.len().min(*racing);
                live[used..][..stored].copy_from_slice(&next[..stored]);
            }
            let length = used.next_multiple_of(BLOCK);
            let split = length.min((RING.file_bytes - offset) as usize);
            for (offset, range) in [(offset, 0..split), (RING_START, split..length)] {
                if !range.is_empty() {
                    let accepted = tail.accept(offset, &live[range.clone()]).unwrap();
                    live[range.start - accepted.clear_previous..range.start + accepted.clear].fill(0);
                    shipped.extend(accepted.bytes);
                }
            }
            prop_assert!(shipped.starts_with(&log), "round {round}");
            if used >= BLOCK {
                std::mem::swap(&mut live, &mut spare);
            }
        }
        prop_assert_eq!(shipped, log);
    }
}
