//! Any text as a declared authentication rule: no panic, and what is accepted is one line. Any text as `pg_hba.conf`: its
//! tokens have no more bytes than the text, and no field is empty.
//!
//! The modules are included as files, because their crates would bring the whole daemon into this build.

#![no_main]

#[path = "../../crates/postgres/pg-engine/src/declared/rule_syntax.rs"]
mod rule_syntax;
#[path = "../../crates/postgres/compute/src/pools/tokens.rs"]
mod tokens;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    assert!(rule_syntax::check_rule(&text).is_err() || !text.contains(['\n', '\r', '\0']));
    let fields: Vec<_> = tokens::lines(&text).into_iter().flat_map(|(_, fields)| fields).collect();
    assert!(fields.iter().all(|field| !field.is_empty()));
    assert!(fields.iter().flatten().map(|token| token.text.len()).sum::<usize>() <= text.len());
});
