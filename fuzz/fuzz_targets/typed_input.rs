//! Any text as a size, a duration or an address: a short error, or a value that survives printing.
//!
//! The parser of a replica's hold limits is included as a file, because its crate depends on most of the workspace.

#![no_main]

#[path = "../../crates/postgres/compute/src/server/settings/hold_limits.rs"]
mod hold_limits;

use fuzz::within;
use input::{address, duration, size};
use libfuzzer_sys::fuzz_target;

fn check<T: PartialEq + std::fmt::Debug>(
    text: &str,
    parse: fn(&str) -> Result<T, String>,
    print: fn(&T) -> String,
) {
    match parse(text) {
        Ok(value) => assert_eq!(parse(&print(&value)), Ok(value)),
        Err(message) => assert!(message.len() < 400, "{message}"),
    }
}

fuzz_target!(|bytes: &[u8]| {
    within((32 << 10) + 128 * bytes.len(), || {
        let text = input::file::decode(bytes).unwrap_or_default();
        check(&text, size::parse, u64::to_string);
        check(&text, duration::seconds, |value| duration::format(*value));
        check(&text, duration::milliseconds, |value| duration::format(*value));
        check(&text, address::parse, String::clone);
        check(&text, address::parse_servers, String::clone);
        if hold_limits::refusal("sixfold.replica_hold_percent", &text).is_none() {
            assert!(text.trim_end().parse::<u8>().is_ok_and(|percent| percent <= 90));
        }
        if hold_limits::refusal("sixfold.replica_hold_time", &text).is_none() {
            assert!(text.starts_with(|first| ('1'..='9').contains(&first)));
        }
    });
});
