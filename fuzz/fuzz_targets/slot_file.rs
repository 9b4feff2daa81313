//! Any bytes with a right checksum as a replication slot: an error, or a slot that is safe to write back.

#![no_main]

use fuzz::within;
use libfuzzer_sys::fuzz_target;
use pgwal::slot::SlotFile;

fuzz_target!(|bytes: &[u8]| {
    within(32 << 10, || {
        let mut bytes = bytes.to_vec();
        if let Some(checked) = bytes.get(8..) {
            let checksum = crc32c::crc32c(checked);
            bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        }
        if let Ok(mut slot) = SlotFile::decode_any(&bytes) {
            assert!(!slot.name().is_empty() && !slot.name().contains(['/', '.']));
            slot.invalidate();
            assert!(SlotFile::decode_any(slot.bytes()).is_ok_and(|slot| slot.restart().is_none()));
        }
    });
});
