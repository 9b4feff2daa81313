//! Any bytes as the server's program, whose imports the daemon checks: no panic, and bounded memory.
//!
//! The parser is included as a file, because its crate depends on most of the workspace.

#![no_main]

#[path = "../../crates/instance/daemon/src/process/elf.rs"]
mod elf;

use fuzz::within;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    within(4096 + 64 * input.len(), || {
        let imports = elf::imports(|at, length| {
            let rest = input.get(usize::try_from(at).ok()?..)?;
            rest.get(..usize::try_from(length).ok()?).map(<[u8]>::to_vec)
        });
        assert!(imports.is_none_or(|names| names.len() <= input.len() / 8));
    });
});
