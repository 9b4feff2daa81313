//! Any text as a file of S3 settings: a short error, or values that are each part of one line.
//!
//! The parser is included as a file, because its crate would bring TLS into this build.

#![no_main]

#[path = "../../crates/storage/backup/src/bucket/variables.rs"]
mod variables;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    let values = variables::profile(&text, "default");
    assert!(values.values().all(|value| text.contains(value) && !value.contains('\n')));
    match variables::parse(&text, |name| name.len() < 24) {
        Ok(found) => {
            assert!(found.values().all(|value| text.lines().any(|line| line.contains(value))));
        }
        Err(error) => assert!(error.len() < 200),
    }
});
