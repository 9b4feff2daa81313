//! Any text as an agent's addresses: an error of bounded length, or a block that prints back and contains its addresses.
//!
//! The parser is included as a file, because its crate would bring TLS into this build.

#![no_main]

#[path = "../../crates/cluster/registry/src/address_block.rs"]
mod address_block;

use address_block::AddressBlock;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    match String::from_utf8_lossy(input).parse::<AddressBlock>() {
        Ok(block) => {
            assert_eq!(block.to_string().parse(), Ok(block));
            assert!(block.iter().take(256).all(|address| block.contains(address)));
        }
        Err(error) => assert!(error.len() < 2000),
    }
});
