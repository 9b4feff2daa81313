//! Any text as a sampled statement, in any dialect: no panic, and it does not grow.
//!
//! The module is included as a file, because its crate would bring an HTTP server into this build.

#![no_main]

#[path = "../../crates/instance/insight/src/statement.rs"]
mod statement;

use libfuzzer_sys::fuzz_target;
use statement::{Dialect, Statement};

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    for (name_quote, is_standard) in [('"', true), ('`', false)] {
        let dialect = Dialect {
            name_quote,
            always_escapes: !is_standard,
            has_dollar_quotes: is_standard,
            has_hash_comments: !is_standard,
        };
        assert!(Statement::new(&text, dialect).text().len() <= text.len());
    }
});
