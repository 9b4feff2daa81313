//! Any bytes as MySQL's redo: as a stream of mini-transactions, as a write to the log, and as records for index and undo
//! pages that already have content. The outcome is an error or a whole page, in bounded memory.

#![no_main]

use fuzz::within;
use innodb::log::PageId;
use innodb::mysql::log::{FILE_HEADER_BYTES, Mtrs, Position, Tail};
use innodb::mysql::{Unlogged, page};
use innodb::page::PAGE_BYTES;
use libfuzzer_sys::fuzz_target;

const ID: PageId = PageId { space: 5, page: 3 };
const INIT: &[u8] = b"\x3b\x05\x03";
/// For each kind of page: the record that makes one, and one that adds to it.
const KINDS: [(&[u8], &[u8]); 3] = [
    (b"\x25\x05\x03", b"\x43\x05\x03\x01\x01\0\x01\0\x01\x80\x04\0\x63\x13\0\x05\0\0\0\0\0\0abcd"),
    (b"\x13\x05\x03", b"\x43\x05\x03\x01\0\0\x65\x17\0\x07\0\x04\0\0\0\x03\0\0abcd"),
    (b"\x16\x05\x03\x01", b"\x14\x05\x03\0\x04undo"),
];

fuzz_target!(|bytes: &[u8]| {
    within(16 * PAGE_BYTES + 256 * bytes.len(), || {
        for (create, add) in KINDS {
            let mut content = Vec::new();
            page::apply(ID, &mut content, &[INIT, create, &add.repeat(30)].concat(), 1)
                .expect("valid");
            if page::apply(ID, &mut content, bytes, 2).is_ok() {
                assert_eq!(content.len(), PAGE_BYTES);
            }
        }
        let mtrs = Mtrs::new(Position(0), bytes).map_while(Result::ok);
        let whole: usize = mtrs.map(|mtr| mtr.records.len()).sum();
        Unlogged::default().observe(&bytes[..whole]).expect("these records were read before");
        Tail::new(Position(0)).accept(FILE_HEADER_BYTES, bytes).ok();
    });
});
