//! Refuses by name what the volume cannot store (rule `mysql-refuses-by-name`).
//!
//! A statement's text is read without parsing it, so that is no barrier. Behind it, the file calls and the log capture
//! refuse the effects themselves.

use std::ffi::CStr;

use mywire::sql::{Token, tokens};

use super::events::{Refusal, Statement};
use super::session::is_among;

const NOT_SUPPORTED: u32 = 1235;
/// The kinds of statement that can make a setting persist.
const SETTING: &str = "set_option install_component";

const IMPORT: &CStr = c"Discarding or importing a tablespace is not supported: an import writes no redo for Sixfold to store; \
    load a dump instead";

/// The kind of a statement, words that follow each other in it, and the error.
const REFUSED: [(&str, &[&str], &CStr); 9] = [
    ("alter_table", &["DISCARD IMPORT", "TABLESPACE PARTITION"], IMPORT),
    ("import", &[], IMPORT),
    ("flush", &["FOR", "EXPORT"], c"FLUSH TABLES FOR EXPORT is not supported: the files on this host are only a cache; use `sixfold export`"),
    ("alter_instance", &["REDO_LOG"], c"Turning the redo log off or on is not supported: on Sixfold the redo log is the database"),
    ("alter_instance", &["MASTER", "KEY"], ENCRYPTION),
    ("alter_tablespace", &["ENCRYPTION"], ENCRYPTION),
    ("clone", &[], c"CLONE is not supported; use `sixfold volume clone` or `sixfold export`"),
    ("load", &["ALGORITHM", "=", "BULK"], c"LOAD DATA with ALGORITHM = BULK is not supported; remove the option"),
    ("restart_server", &[], c"RESTART is not supported: Sixfold supervises the server; reboot the instance instead"),
];
const ENCRYPTION: &CStr =
    c"InnoDB's encryption is not supported: Sixfold's storage nodes must read the redo; give them \
    --master-key-file instead";
const PERSIST: &CStr = c"SET PERSIST is not supported: a server's settings are the cluster's parameters; use SET GLOBAL, or \
    `sixfold cluster modify --set`";

/// Each of `wanted` lists the keywords that may stand in its place, or is one symbol.
fn has_in_a_row(text: &[u8], wanted: &[&str]) -> bool {
    let is = |token: Token<'_>, wanted: &str| {
        token.is(wanted) || matches!(token, Token::Symbol(symbol) if [symbol] == wanted.as_bytes())
    };
    let all: Vec<_> = tokens(text).collect();
    wanted.is_empty()
        || all
            .windows(wanted.len())
            .any(|found| found.iter().zip(wanted).all(|(token, wanted)| is(*token, wanted)))
}

/// `PERSIST` is no reserved word, so it counts only where a scope can stand.
fn persists(text: &[u8]) -> bool {
    let all: Vec<_> = tokens(text).collect();
    all.windows(3).any(|found| match found {
        [before, scope, next] if scope.is("PERSIST PERSIST_ONLY") => match before {
            Token::Symbol(b'@') => *next == Token::Symbol(b'.'),
            _ => {
                (before.is("SET") || *before == Token::Symbol(b','))
                    && !matches!(next, Token::Symbol(_))
            }
        },
        _ => false,
    })
}

pub(super) fn kinds() -> impl Iterator<Item = &'static str> {
    REFUSED.iter().map(|(kind, ..)| *kind).chain([SETTING])
}

pub(super) fn of_statement(Statement { kind, text }: Statement<'_>) -> Refusal {
    if is_among(SETTING, kind) {
        return persists(text).then_some((NOT_SUPPORTED, PERSIST));
    }
    let mut refused = REFUSED.iter().filter(|(refused, ..)| *refused == kind);
    refused
        .find(|(_, words, _)| has_in_a_row(text, words))
        .map(|(.., message)| (NOT_SUPPORTED, *message))
}

/// A permanent table of another engine than InnoDB has a file with its definition. The server's own are made at its start.
pub fn of_file(path: &[u8]) -> Option<&'static str> {
    let is_own = ["performance_schema/", "mysql/general_log", "mysql/slow_log"]
        .iter()
        .any(|start| path.starts_with(start.as_bytes()));
    (path.ends_with(b".sdi") && !is_own).then_some(
        "Permanent tables of other engines than InnoDB are not supported: failover and replicas would lose their rows; \
         use ENGINE=InnoDB, or a temporary table",
    )
}
