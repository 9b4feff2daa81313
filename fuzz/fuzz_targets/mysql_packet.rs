//! Any bytes from a MySQL server or client: a value or nothing, in bounded memory.

#![no_main]

// Included as a file, because its crate would bring a cryptography library into this target.
#[expect(dead_code, reason = "encoding is not fuzzed")]
#[path = "../../crates/mysql/mywire/src/packet.rs"]
mod packet;

use fuzz::within;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    within(4096 + 128 * bytes.len(), || {
        let payload = packet::first(bytes).unwrap_or(bytes);
        assert!(packet::challenge(payload).is_none_or(|challenge| challenge.len() == 20));
        assert!(packet::row(payload).is_none_or(|row| row.len() <= payload.len()));
        assert!(packet::plain_login(payload).is_none_or(|user| !user.contains(&0)));
        assert!(packet::ServerError::parse(payload).is_none() || payload[0] == 0xff);
    });
});
