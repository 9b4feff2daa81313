//! Refuses by name what the volume cannot store (rule `mysql-refuses-by-name`).
//!
//! A statement's text is read without parsing it, so that is no barrier. Behind it, the file calls and the log capture
//! refuse the effects themselves.

use std::ffi::CStr;

use mywire::sql::{Lexer, Syntax, Token, tokens};

use super::events::{Refusal, Statement};
use super::session::is_among;

pub(super) const NOT_SUPPORTED: u32 = 1235;
/// The kinds of statement that can make a setting persist.
const SETTING: &str = "set_option install_component";

const IMPORT: &CStr = c"Discarding or importing a tablespace is not supported: an import writes no redo for Sixfold to store; \
    load a dump instead";

/// The kind of a statement, words that follow each other in it, and the error.
const REFUSED: [(&str, &[&str], &CStr); 8] = [
    ("alter_table", &["DISCARD IMPORT", "TABLESPACE PARTITION"], IMPORT),
    ("import", &[], IMPORT),
    ("flush", &["FOR", "EXPORT"], c"FLUSH TABLES FOR EXPORT is not supported: the files on this host are only a cache; use `sixfold export`"),
    ("alter_instance", &["DISABLE ENABLE"], c"Turning the redo log off or on is not supported: on Sixfold the redo log is the database"),
    ("alter_instance", &["MASTER", "KEY"], ENCRYPTION),
    ("clone", &[], c"CLONE is not supported; use `sixfold volume clone` or `sixfold export`"),
    ("load", &["ALGORITHM", "=", "BULK"], c"LOAD DATA with ALGORITHM = BULK is not supported; remove the option"),
    ("restart_server", &[], c"RESTART is not supported: Sixfold supervises the server; reboot the instance instead"),
];
/// The kinds of statement that have the following options: a name, the values that turn it off, and the error for any other.
const WITH_OPTIONS: &str = "create_table alter_table create_db alter_db alter_tablespace";
const OPTIONS: [(&str, &[&str], &CStr); 2] = [
    ("ENCRYPTION", &["", "N"], ENCRYPTION),
    (
        "COMPRESSION",
        &["", "None"],
        c"COMPRESSION is not supported: Sixfold's storage compresses all pages; remove the option",
    ),
];
const ENCRYPTION: &CStr =
    c"InnoDB's encryption is not supported: Sixfold's storage nodes must read the redo; give them \
    --master-key-file instead";
const PERSIST: &CStr = c"SET PERSIST is not supported: a server's settings are the cluster's parameters; use SET GLOBAL, or \
    `sixfold cluster modify --set`";

/// Each of `wanted` lists the keywords that may stand in its place, or is one symbol.
pub(super) fn has_in_a_row(text: &[u8], wanted: &[&str]) -> bool {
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

/// Looks neither into parentheses nor into a query, where a column may have an option's name.
fn refused_option(text: &[u8]) -> Option<&'static CStr> {
    let (mut depth, mut before) = (0, None::<Token<'_>>);
    for (token, span) in
        Lexer::new(text, Syntax::default()).take_while(|(token, _)| !token.is("SELECT"))
    {
        match token {
            Token::Symbol(b'=') => continue,
            Token::Symbol(b'(') => depth += 1,
            Token::Symbol(b')') => depth -= 1,
            Token::Quoted(b'\'' | b'"') if depth == 0 => {
                let value = text.get(span.start + 1..span.end - 1).unwrap_or_default();
                let is_on = |off: &[&str]| {
                    !off.iter().any(|off| value.eq_ignore_ascii_case(off.as_bytes()))
                };
                let found = OPTIONS
                    .iter()
                    .find(|(name, off, _)| before.is_some_and(|word| word.is(name)) && is_on(off));
                if let Some((.., message)) = found {
                    return Some(message);
                }
            }
            _ => {}
        }
        before = Some(token);
    }
    None
}

pub(super) fn kinds() -> impl Iterator<Item = &'static str> {
    REFUSED.iter().map(|(kind, ..)| *kind).chain([SETTING, WITH_OPTIONS])
}

pub(super) fn of_statement(Statement { kind, text }: Statement<'_>) -> Refusal {
    if is_among(SETTING, kind) {
        return persists(text).then_some((NOT_SUPPORTED, PERSIST));
    }
    let mut refused = REFUSED.iter().filter(|(refused, ..)| *refused == kind);
    let message =
        refused.find(|(_, words, _)| has_in_a_row(text, words)).map(|(.., message)| *message);
    let of_option = || is_among(WITH_OPTIONS, kind).then(|| refused_option(text))?;
    message.or_else(of_option).map(|message| (NOT_SUPPORTED, message))
}

/// A permanent table of another engine than InnoDB has a file with its definition. The server's own are made at its start.
pub fn of_file(path: &[u8]) -> Option<&'static str> {
    // The file's name ends with the table's id.
    let is_log = |start: &str| {
        let id = path.strip_prefix(start.as_bytes()).and_then(|rest| rest.strip_suffix(b".sdi"));
        id.is_some_and(|id| id.iter().all(u8::is_ascii_digit))
    };
    let is_own = path.starts_with(b"performance_schema/")
        || is_log("mysql/general_log_")
        || is_log("mysql/slow_log_");
    (path.ends_with(b".sdi") && !is_own).then_some(
        "Permanent tables of other engines than InnoDB are not supported: failover and replicas would lose their rows; \
         use ENGINE=InnoDB, or a temporary table",
    )
}
