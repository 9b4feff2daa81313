//! Any bytes as S3's error document, a listing or a bucket's lifecycle rules: whatever is shown of them is one short line.
//! And as a credential service's answer: what is accepted fits into a header.
//!
//! The parsers are included as files, because their crate would bring TLS into this build.

#![no_main]
#![expect(dead_code, reason = "only the parsers are used")]

#[path = "../../crates/storage/backup/src/bucket/credentials.rs"]
mod credentials;
#[path = "../../crates/storage/backup/src/format"]
mod format {
    pub mod keys;
}
#[path = "../../crates/storage/backup/src/bucket/lifecycle.rs"]
mod lifecycle;
#[path = "../../crates/storage/backup/src/bucket/refusal.rs"]
mod refusal;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let rules = lifecycle::Lifecycle::parse(input, true);
    let mut shown = rules.map_or_else(|error| vec![error], |rules| rules.harms("prod"));
    let refusal = refusal::Refusal::parse(400, None, input);
    shown.extend(refusal.advice().into_iter().chain([refusal.to_string()]));
    shown.extend(refusal::Refusal::despite_success(true, input).map(|refusal| refusal.to_string()));
    for granted in [credentials::Granted::from_json(input), credentials::Granted::from_sts(input)] {
        match granted {
            Ok(granted) => assert!(granted.token.bytes().all(|byte| (b' '..=b'~').contains(&byte))),
            Err(error) => shown.push(error),
        }
    }
    for line in shown {
        assert!(line.chars().count() < 700 && !line.contains(char::is_control));
    }
});
