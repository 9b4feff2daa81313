//! Reads a sampled statement with either value of `standard_conforming_strings` (`insight` I270). Pure.
//!
//! The server has converted it to the database's encoding. In none of those does a part of a character look like ASCII.

use forward::sql::{Kind, Lexer};
use insight::{Reading, STATEMENT_BYTES_MAX, Statement, TokenKind};

/// What the server keeps of a statement with the least `track_activity_query_size`. A shorter one is whole.
const CUT_BYTES_MIN: usize = 99;

/// The text may be cut off anywhere from [`CUT_BYTES_MIN`] on.
pub(crate) fn read(text: &[u8]) -> Statement {
    let text = &text[..text.len().min(STATEMENT_BYTES_MAX)];
    let settings: &[bool] = if text.contains(&b'\\') { &[true, false] } else { &[true] };
    Statement::new(text, settings.iter().filter_map(|is_standard| reading(text, *is_standard)))
}

/// `None` if a server with this setting would have refused the text.
fn reading(text: &[u8], is_standard: bool) -> Option<Reading> {
    let mut lexer = Lexer::new(text, is_standard);
    let tokens = lexer.by_ref().map(|token| match token.kind {
        Kind::String => Some((TokenKind::Value, token.span)),
        Kind::Symbol if token.is("\\") => None,
        Kind::Word | Kind::Quoted | Kind::Symbol => Some((TokenKind::Code, token.span)),
    });
    let reading = tokens.collect::<Option<Reading>>()?;
    (!lexer.is_unterminated() || text.len() >= CUT_BYTES_MIN).then_some(reading)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn values_lists_and_comments_go_and_names_stay() {
        for (given, wanted) in [
            (
                "select \"it's\", t1.a\n from t1 where b in (1, -2.5e-3,$3); -- x",
                "select \"it's\", t1.a from t1 where b in (?)",
            ),
            (
                "/* it's */ insert into t values ('a', 0xF), (E'b\\'', 1_0)",
                "insert into t values (?)",
            ),
            ("alter role r password $x$ $$ secret$x$ login", "alter role r password ? login"),
            ("/* was: /* slow */ don't use */ select 'a' as b", "select ? as b"),
            ("select 'it\\'s', 'a' as b", "select ? as b"),
            ("select a like $1 escape '\\' from t", "select a like ? escape ? from t"),
            ("select a ~ '\\d', U&'\\0061', x'1F' from t", "select a ~ ?, U&?, x? from t"),
            ("select E'a'\n'\\' secret \\'' as b", "select ? ? as b"),
            ("", ""),
        ] {
            assert_eq!(read(given.as_bytes()).text(), wanted, "{given}");
        }
    }

    #[test]
    fn nothing_is_kept_of_what_is_ambiguous_or_refused() {
        for given in
            ["select 'a\\', secret, '--'", "select 'it's Bob's secret'", "select 'a", "a \\"]
        {
            assert_eq!(read(given.as_bytes()), Statement::unreadable(), "{given}");
        }
    }

    #[test]
    fn tags_in_another_encoding_are_told_apart() {
        assert_eq!(read(b"select $\xe9$ $\xe8$ secret $\xe9$").text(), "select ?");
    }

    /// One of the ways to write this text as a literal or a comment, or a name without its secrets.
    fn spell(form: u8, text: &str, is_standard: bool) -> String {
        let doubled = text.replace('\'', "''");
        let escaped = text.replace('\\', "\\\\").replace('\'', "\\'");
        match form {
            0 => format!("'{}'", if is_standard { &doubled } else { &escaped }),
            1 => format!("E'{escaped}'"),
            2 => format!("E'' -- z'\n'{escaped}'"),
            3 if is_standard => format!("U&'{}'", doubled.replace('\\', "\\\\")),
            4 => format!("$tag${text}$tag$"),
            5 => format!("/* /* z */ {} */", text.replace('*', "")),
            6 => format!("--{}\n", text.replace('\n', "")),
            7 => format!("\"a{}\"", text.replace('z', "").replace('"', "\"\"")),
            _ => "-7.7e-7".to_owned(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(270), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn no_literal_or_comment_shows_wherever_a_statement_is_cut(
            parts in prop::collection::vec((0..9_u8, "[z '\"\\\\$/*\né,-]{0,6}"), 1..6),
            is_standard: bool,
            is_long: bool,
        ) {
            let spelled: Vec<_> = parts.iter().map(|(form, text)| spell(*form, text, is_standard)).collect();
            let padding = " ".repeat(if is_long { CUT_BYTES_MIN } else { 1 });
            let whole = format!("select{padding}{}", spelled.join(", a, "));
            for end in CUT_BYTES_MIN.min(whole.len())..=whole.len() {
                let kept = read(&whole.as_bytes()[..end]);
                prop_assert!(!kept.text().contains(['z', '7']), "{whole:?} at {end}: {kept:?}");
                prop_assert!(whole.contains('\\') || kept.text().starts_with("select"), "{whole:?}");
            }
        }
    }
}
