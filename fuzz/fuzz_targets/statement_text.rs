//! Any bytes as a sampled statement of either engine: no panic. As the content of a string, they never show.
//!
//! The modules are included as files, because their crates would bring an HTTP server into this build.

#![no_main]
#![expect(dead_code, reason = "only the lexer of `sql` is used")]

extern crate self as insight;
extern crate self as mywire;

#[path = "../../crates/mysql/mysql/src/sessions/statement_text.rs"]
mod mariadb;
#[path = "../../crates/postgres/compute/src/sessions/statement_text.rs"]
mod postgres;
#[path = "../../crates/mysql/mywire/src/sql.rs"]
mod sql;
#[path = "../../crates/instance/insight/src/statement.rs"]
mod statement;

use libfuzzer_sys::fuzz_target;
use statement::{Reading, STATEMENT_BYTES_MAX, Statement, TokenKind};

/// A statement with these bytes in a string. `escape` comes before each byte in `special`.
fn quoted(input: &[u8], escape: u8, special: &[u8]) -> Vec<u8> {
    let mut text = b"select '".to_vec();
    for byte in input {
        text.extend(special.contains(byte).then_some(escape));
        text.push(*byte);
    }
    text.push(b'\'');
    text
}

fuzz_target!(|input: &[u8]| {
    let engines: [fn(&[u8]) -> Statement; 2] = [postgres::read, mariadb::read];
    for read in engines {
        read(input);
        for text in [quoted(input, b'\'', b"'"), quoted(input, b'\\', b"'\\")] {
            let kept = read(&text);
            // A reading that ends the string early may add only what is a value to it, too.
            let is_empty = kept
                .text()
                .strip_prefix("select")
                .is_some_and(|rest| rest.bytes().all(|byte| b" ?".contains(&byte)));
            assert!(is_empty || kept == Statement::unreadable(), "{kept:?}");
        }
    }
});
