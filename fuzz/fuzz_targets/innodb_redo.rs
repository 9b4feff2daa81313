//! Any bytes as InnoDB's log: as a write to the log file, as a record's body, and as records for index and undo pages
//! that already have content. The outcome is an error or a whole page, in bounded memory.

#![no_main]

use fuzz::within;
use innodb::keys::Key;
use innodb::log::{PageId, RING_START, Ring, Tail};
use innodb::page::{self, PAGE_BYTES};
use libfuzzer_sys::fuzz_target;
use types::{Engine as _, Span};

const ID: PageId = PageId { space: 5, page: 3 };
const INIT: &[u8] = b"\x12\x05\x03";
/// For each kind of page: the record that makes one, and one that adds to it.
const KINDS: [(&[u8], &[u8]); 3] = [
    (b"\xa1\x00", b"\xa9\x04\0\x04\0\0\x03row"),
    (b"\xa1\x01", b"\xa8\x06\0\0\0\0row"),
    (b"\xa1\x02", b"\xa5\x03undo"),
];

fuzz_target!(|bytes: &[u8]| {
    within(16 * PAGE_BYTES + 16 * bytes.len(), || {
        for (create, add) in KINDS {
            let mut content = Vec::new();
            page::apply(ID, &mut content, &[INIT, create, &add.repeat(30)].concat(), 1)
                .expect("valid");
            if page::apply(ID, &mut content, bytes, 2).is_ok() {
                assert!(content.is_empty() || content.len() == PAGE_BYTES);
            }
        }
        for key in [Key::Page(ID), Key::Chunk(1, 0)].map(Key::encode) {
            innodb::InnoDb.apply(&key, &mut Vec::new(), Span::ZERO, bytes).ok();
        }
        let ring = Ring { first_lsn: RING_START, file_bytes: RING_START + 4096 };
        if let Ok(accepted) = Tail::new(ring, ring.first_lsn).accept(RING_START, bytes) {
            assert!(bytes.starts_with(&accepted.bytes) && accepted.clear == accepted.bytes.len());
        }
    });
});
