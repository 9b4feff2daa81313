//! Any bytes as `pg_control`: an error, or a file that survives encoding.

#![no_main]

use fuzz::within;
use libfuzzer_sys::fuzz_target;
use pgwal::ControlFile;

fuzz_target!(|bytes: &[u8]| {
    within(32 << 10, || {
        if let Ok(control) = ControlFile::decode_any(bytes) {
            assert!(ControlFile::decode_any(&control.encode()).is_ok());
        }
    });
});
