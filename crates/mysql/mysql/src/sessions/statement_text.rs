//! Reads a sampled statement with every `sql_mode`, client character set and server version that could change where its
//! literals end (`insight` I270). Pure.

use std::collections::BTreeSet;

use insight::{Reading, STATEMENT_BYTES_MAX, Statement, TokenKind};
use mywire::sql::{Charset, Lexer, Syntax, Token, comment_version};

/// The oldest supported server.
const VERSION_MIN: u32 = 101_100;
/// Bounds the work for a statement that names many versions.
const READINGS_MAX: usize = 64;

/// The text is whole if it is shorter than [`STATEMENT_BYTES_MAX`].
pub(crate) fn read(text: &[u8]) -> Statement {
    let text = &text[..text.len().min(STATEMENT_BYTES_MAX)];
    let (syntaxes, mut readings) = (syntaxes(text), Vec::new());
    if syntaxes.len() > READINGS_MAX {
        return Statement::unreadable();
    }
    for syntax in syntaxes {
        let mut lexer = Lexer::new(text, syntax);
        let tokens =
            lexer.by_ref().map(|(token, span)| Some((kind(token, &text[span.end..])?, span)));
        let reading: Option<Reading> = tokens.collect();
        if lexer.is_unclear {
            return Statement::unreadable();
        }
        readings.extend(
            reading.filter(|_| !lexer.is_unterminated || text.len() == STATEMENT_BYTES_MAX),
        );
    }
    Statement::new(text, readings)
}

/// `None` for a token that the server refuses.
fn kind(token: Token<'_>, after: &[u8]) -> Option<TokenKind> {
    match token {
        Token::Symbol(b'\\') if matches!(after, [] | [b'N', ..]) => Some(TokenKind::Code),
        Token::Symbol(b'\\' | b'[') => None,
        Token::Symbol(_) | Token::Quoted(b'`') => Some(TokenKind::Code),
        // In another character set, it may be a space and a number.
        Token::Word(word) if str::from_utf8(word).is_ok() => Some(TokenKind::Code),
        // Also the names in double quotes and brackets, which other modes do not take for names.
        _ => Some(TokenKind::Value),
    }
}

/// Those that may differ on this text, the usual one first.
fn syntaxes(text: &[u8]) -> Vec<Syntax> {
    let mut all = vec![Syntax { version: Some(VERSION_MIN), ..Syntax::default() }];
    if text.contains(&b'\\') {
        vary(&mut all, [true], |syntax, no_backslash_escapes| Syntax {
            no_backslash_escapes,
            ..syntax
        });
    }
    if text.contains(&b'\\') && text.contains(&b'"') {
        vary(&mut all, [true], |syntax, ansi_quotes| Syntax { ansi_quotes, ..syntax });
    }
    if text.contains(&b'[') {
        vary(&mut all, [true], |syntax, mssql| Syntax { mssql, ..syntax });
    }
    if text.windows(2).any(|pair| matches!(pair, [0x80..=0xFF, b'\\' | b'`' | b'[' | b']'])) {
        let charsets = [Charset::Big5, Charset::Gbk, Charset::Sjis];
        vary(&mut all, charsets, |syntax, charset| Syntax { charset, ..syntax });
    }
    let named = text.split(|byte| *byte == b'!').filter_map(comment_version);
    let newer: BTreeSet<u32> =
        named.map(|(version, _)| version).filter(|version| *version > VERSION_MIN).collect();
    vary(&mut all, newer, |syntax, version| Syntax { version: Some(version), ..syntax });
    all
}

/// Adds each syntax again with each of these values.
fn vary<T: Copy>(
    all: &mut Vec<Syntax>,
    values: impl IntoIterator<Item = T>,
    with: impl Fn(Syntax, T) -> Syntax,
) {
    let known = all.clone();
    for value in values {
        all.extend(known.iter().map(|syntax| with(*syntax, value)));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn values_lists_and_comments_go_and_names_stay() {
        for (given, wanted) in [
            (&b"SET `a'` = \"s\\\"\", b = 0x1F # it's"[..], "SET `a'` = ?, b = ?"),
            (b"INSERT t VALUES ('it\\'s', 'Bob\\'s', 'a''b', 1e-3)", "INSERT t VALUES (?)"),
            (b"SELECT 'C:\\', 'secret' FROM t", "SELECT ? FROM t"),
            (b"SELECT '\x95\\', 'secret' FROM t", "SELECT ? FROM t"),
            (b"SELECT 1--1, 'a\nsecret' -- b", "SELECT ?-?"),
            (b"SELECT /*!40001 SQL_NO_CACHE '*/ secret', */ a", "SELECT SQL_NO_CACHE ?, a"),
            (b"SELECT /*!80000 it's */ /*M!999999 b, */ 'secret'", "SELECT ?"),
            (b"SELECT /* /* */ 2*/*'*/3", "SELECT ?* ?"),
            (b"SELECT [it's], 'secret'", "SELECT ?"),
            (b"SELECT\xa0123", "?"),
            (
                "SELECT `名` FROM `表` WHERE a = '中\\n'".as_bytes(),
                "SELECT `名` FROM `表` WHERE a = ?",
            ),
            (b"", ""),
        ] {
            assert_eq!(read(given).text(), wanted, "{}", given.escape_ascii());
        }
    }

    #[test]
    fn nothing_is_kept_of_what_is_ambiguous_or_refused() {
        for given in [
            &b"SELECT 'a\\', ' secret -- '"[..],
            b"SELECT \"a\\\", \" secret -- \"",
            b"SELECT '\x95\\\\', secret, ' -- '",
            b"SELECT /* 99999 /* a */ secret */ 1",
            b"SELECT /*M!110000 '*/ secret # ' */",
            b"SELECT 1 --\xa0secret",
            b"SELECT 'a",
        ] {
            assert_eq!(read(given), Statement::unreadable(), "{}", given.escape_ascii());
        }
    }

    /// One of the ways to write this text as a literal or a comment, or a name without its secrets. `é` stands for a
    /// character whose second byte looks like a backslash, and `è` for one with a backtick.
    fn spell(form: u8, text: &str, syntax: Syntax) -> String {
        let string = |quote: &str| {
            let inner = if syntax.no_backslash_escapes {
                text.replace(quote, &quote.repeat(2))
            } else {
                text.replace('\\', "\\\\").replace(quote, &format!("\\{quote}"))
            };
            format!("{quote}{inner}{quote}")
        };
        let name = |closing: &str| text.replace('z', "").replace(closing, &closing.repeat(2));
        match form {
            0 => string("'"),
            1 if syntax.ansi_quotes => format!("\"{}\"", name("\"")),
            1 => string("\""),
            2 => format!("`{}`", name("`")),
            3 if syntax.mssql => format!("[{}]", name("]")),
            4 => format!("/* {} */", text.replace('*', "")),
            5 => format!("#{}\n", text.replace('\n', "")),
            6 => format!("/*M!100100 {} */", string("'")),
            7 => format!("/*!99999 /* z */ {} */", text.replace('*', "")),
            _ => "-7.7e-7".to_owned(),
        }
    }

    fn encode(text: &str, charset: Charset) -> Vec<u8> {
        let bytes = |c: char| match (c, charset) {
            ('é', Charset::Big5 | Charset::Gbk | Charset::Sjis) => vec![0xE5, b'\\'],
            ('è', Charset::Big5 | Charset::Gbk | Charset::Sjis) => vec![0xE5, b'`'],
            _ => c.to_string().into_bytes(),
        };
        text.chars().flat_map(bytes).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 150, rng_seed: RngSeed::Fixed(270), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn no_literal_or_comment_shows_wherever_a_statement_is_cut(
            parts in prop::collection::vec((0..9_u8, "[z '\"`\\\\/*#\néè\\[\\],-]{0,6}"), 1..5),
            (no_backslash_escapes, ansi_quotes, mssql) in any::<(bool, bool, bool)>(),
            charset in prop::sample::select(vec![Charset::AsciiSafe, Charset::Big5, Charset::Gbk, Charset::Sjis]),
        ) {
            let syntax = Syntax { no_backslash_escapes, ansi_quotes, mssql, charset, version: None };
            let spelled: Vec<_> = parts.iter().map(|(form, text)| spell(*form, text, syntax)).collect();
            let whole = encode(&spelled.join(", a, "), charset);
            let cut = (0..whole.len()).map(|end| [&vec![b' '; STATEMENT_BYTES_MAX - end][..], &whole].concat());
            for text in cut.chain([whole.clone()]) {
                let kept = read(&text);
                prop_assert!(!kept.text().contains(['z', '7']), "{}: {kept:?}", text.trim_ascii().escape_ascii());
            }
        }
    }
}
