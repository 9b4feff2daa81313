//! Any bytes as the page of a hold or of a held record: an error, or a value within bounded memory.

#![no_main]

use bytes::Bytes;
use fuzz::within;
use libfuzzer_sys::fuzz_target;
use protocol::holds::{decode_hold, decode_record};
use types::Lsn;

fuzz_target!(|bytes: &[u8]| {
    within((4 << 10) + 128 * bytes.len(), || {
        let page = Bytes::copy_from_slice(bytes);
        drop(decode_hold(&page));
        if let Ok(record) = decode_record(Lsn(1 << 40), &page) {
            assert!(record.prev <= record.span.start && record.span.start <= record.span.end);
        }
    });
});
