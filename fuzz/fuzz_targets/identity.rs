//! Any text as the identity in a certificate: an error of bounded length, or an identity with exactly that spelling
//! whose directory is a plain name.
//!
//! The parser is included as files, because its crate would bring TLS into this build.

#![no_main]

#[path = "../../crates/common/tls/src/error.rs"]
#[expect(dead_code, reason = "only the parser is used")]
mod error;
#[path = "../../crates/common/tls/src/identity.rs"]
#[expect(dead_code, reason = "only the parser is used")]
mod identity;

use identity::Identity;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    match text.parse::<Identity>() {
        Ok(identity) => {
            assert_eq!(identity.to_string(), text);
            for name in [identity.directory(), identity.unique_directory()] {
                assert!(!name.contains('/') && !name.starts_with('.'));
            }
        }
        Err(error) => assert!(error.to_string().len() < 2000),
    }
});
