//! Any text as a parameter's formula: no panic.
//!
//! The module is included as a file, because its crate would bring an HTTP client into this build.

#![no_main]

#[path = "../../crates/cluster/registry/src/formula.rs"]
mod formula;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    for text in [format!("LEAST({text})"), text.into_owned()] {
        let _outcome = formula::evaluate(&text, [16 << 30, 2, 5432]);
    }
});
