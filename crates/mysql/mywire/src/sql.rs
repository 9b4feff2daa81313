//! Splits SQL text into tokens and statements, without parsing it. Pure.

/// A piece of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Token<'a> {
    /// A keyword, an unquoted name or digits.
    Word(&'a [u8]),
    /// A string or a name in this kind of quotes. A doubled quote makes two tokens.
    Quoted(u8),
    /// Any other character.
    Symbol(u8),
}

impl Token<'_> {
    /// Whether it is one of these keywords, which are separated by spaces.
    #[must_use]
    pub fn is(self, keywords: &str) -> bool {
        let Token::Word(word) = self else { return false };
        keywords.split(' ').any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))
    }
}

/// The tokens of a text in which a backslash escapes. What is in `/*! ... */` counts, whatever version it names.
pub fn tokens(mut text: &[u8]) -> impl Iterator<Item = Token<'_>> {
    std::iter::from_fn(move || take(&mut text))
}

/// The statements of a text that are not empty. A text with a compound statement is not split.
#[must_use]
pub fn statements(text: &[u8]) -> Vec<&[u8]> {
    let mut pairs = tokens(text).zip(tokens(text).skip(1));
    if pairs.any(|(token, next)| token.is("BEGIN") && next != Token::Symbol(b';')) {
        return vec![text];
    }
    let (mut found, mut start, mut rest) = (Vec::new(), 0, text);
    while let Some(token) = take(&mut rest) {
        if token == Token::Symbol(b';') {
            let end = text.len() - rest.len();
            found.push(&text[start..end - 1]);
            start = end;
        }
    }
    found.push(&text[start..]);
    found.retain(|statement| tokens(statement).next().is_some());
    found
}

fn take<'a>(text: &mut &'a [u8]) -> Option<Token<'a>> {
    skip_blanks(text);
    let is_letter =
        |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..);
    let (word, after) = text.split_at(text.iter().take_while(is_letter).count());
    if !word.is_empty() {
        *text = after;
        return Some(Token::Word(word));
    }
    let first = *text.split_off_first()?;
    if !matches!(first, b'\'' | b'"' | b'`') {
        return Some(Token::Symbol(first));
    }
    while let Some(byte) = text.split_off_first().filter(|byte| **byte != first) {
        if *byte == b'\\' && first != b'`' {
            text.split_off_first();
        }
    }
    Some(Token::Quoted(first))
}

fn skip_blanks(text: &mut &[u8]) {
    fn after<'a>(text: &'a [u8], end: &[u8]) -> &'a [u8] {
        let found = text.windows(end.len()).position(|window| window == end);
        found.map_or(&[], |at| &text[at + end.len()..])
    }
    loop {
        *text = match *text {
            [b'*', b'/', b'*', ..] => return,
            [..=b' ', rest @ ..] | [b'*', b'/', rest @ ..] => rest,
            [b'/', b'*', b'!', rest @ ..] | [b'/', b'*', b'M', b'!', rest @ ..] => {
                &rest[rest.iter().take_while(|byte| byte.is_ascii_digit()).count()..]
            }
            [b'/', b'*', rest @ ..] => after(rest, b"*/"),
            [b'#', ..] | [b'-', b'-', ..=b' ', ..] => after(text, b"\n"),
            _ => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn comments_are_skipped_unless_the_server_runs_them() {
        let text = b"a /* b */ /*!50001 c*/ -- d\n#e\n`f\\` 'g\\'' --1";
        let (word, minus) = (Token::Word, Token::Symbol(b'-'));
        let (name, string) = (Token::Quoted(b'`'), Token::Quoted(b'\''));
        let expected = [word(b"a"), word(b"c"), name, string, minus, minus, word(b"1")];
        assert_eq!(tokens(text).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_compound_statement_stays_whole() {
        assert_eq!(statements(b"BEGIN; DO 1;; -- x;").len(), 2);
        assert_eq!(statements(b"CREATE PROCEDURE p() BEGIN DO 1; END").len(), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

        #[test]
        fn quoted_text_never_ends_a_statement(text in "[a;'\"`\\\\/*!#\n -]{0,20}") {
            let one = format!("DO {}", crate::quote(&text));
            let two = format!("{one};{one}");
            prop_assert_eq!(statements(two.as_bytes()), [one.as_bytes(); 2]);
            prop_assert!(tokens(text.as_bytes()).count() <= text.len());
        }
    }
}
