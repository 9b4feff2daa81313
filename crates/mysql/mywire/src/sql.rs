//! Splits SQL text into tokens and statements, without parsing it. Pure.

use std::ops::Range;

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
pub fn tokens(text: &[u8]) -> impl Iterator<Item = Token<'_>> {
    Lexer::new(text, Syntax::default()).map(|(token, _)| token)
}

/// The statements of a text that are not empty. A text with a compound statement is not split.
#[must_use]
pub fn statements(text: &[u8]) -> Vec<&[u8]> {
    let mut pairs = tokens(text).zip(tokens(text).skip(1));
    if pairs.any(|(token, next)| token.is("BEGIN") && next != Token::Symbol(b';')) {
        return vec![text];
    }
    let (mut found, mut start) = (Vec::new(), 0);
    for (token, span) in Lexer::new(text, Syntax::default()) {
        if token == Token::Symbol(b';') {
            found.push(&text[start..span.start]);
            start = span.end;
        }
    }
    found.push(&text[start..]);
    found.retain(|statement| tokens(statement).next().is_some());
    found
}

/// A client's character set, as far as a character's second byte may look like a backslash, a backtick or a bracket.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Charset {
    /// Any in which it cannot.
    #[default]
    AsciiSafe,
    Big5,
    Gbk,
    /// Also `cp932`.
    Sjis,
}

impl Charset {
    fn is_pair(self, first: u8, second: u8) -> bool {
        matches!(
            (self, first, second),
            (Charset::Big5, 0xA1..=0xF9, 0x40..=0x7E | 0xA1..=0xFE)
                | (Charset::Gbk, 0x81..=0xFE, 0x40..=0x7E | 0x80..=0xFE)
                | (Charset::Sjis, 0x81..=0x9F | 0xE0..=0xFC, 0x40..=0x7E | 0x80..=0xFC)
        )
    }
}

/// What decides where a session's strings, names and comments end.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Syntax {
    /// The `sql_mode` of this name.
    pub no_backslash_escapes: bool,
    /// The same: double quotes enclose a name.
    pub ansi_quotes: bool,
    /// The same: so do brackets.
    pub mssql: bool,
    pub charset: Charset,
    /// The server's version, such as 101104. Without one, every `/*! ... */` counts.
    pub version: Option<u32>,
}

/// The tokens of a text, each with its position.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Lexer<'a> {
    text: &'a [u8],
    at: usize,
    syntax: Syntax,
    /// Inside a `/*! ... */` that counts.
    is_in_code_comment: bool,
    /// Whether the text has ended inside quotes or a block comment.
    pub is_unterminated: bool,
    /// Whether the syntax is not enough to tell where one of the comments so far begins or ends.
    pub is_unclear: bool,
}

/// The version with which the text after `/*!` begins, and its length.
#[doc(hidden)]
#[must_use]
pub fn comment_version(text: &[u8]) -> Option<(u32, usize)> {
    let digits = text.iter().take(6).take_while(|byte| byte.is_ascii_digit());
    let (version, length) = digits.fold((0, 0), |(version, length), digit| {
        (10 * version + u32::from(digit - b'0'), length + 1)
    });
    (length >= 5).then_some((version, length))
}

impl<'a> Lexer<'a> {
    #[must_use]
    pub fn new(text: &'a [u8], syntax: Syntax) -> Lexer<'a> {
        let (is_in_code_comment, is_unterminated, is_unclear) = (false, false, false);
        Lexer { text, at: 0, syntax, is_in_code_comment, is_unterminated, is_unclear }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    fn skip_character(&mut self) {
        let is_pair = matches!(*self.rest(), [first, second, ..] if self.syntax.charset.is_pair(first, second));
        self.at += 1 + usize::from(is_pair);
    }

    fn skip_blanks(&mut self) {
        loop {
            match self.rest() {
                [..=b' ', ..] => self.at += 1,
                [b'*', b'/', ..] if self.is_in_code_comment => {
                    (self.at, self.is_in_code_comment) = (self.at + 2, false);
                }
                [b'/', b'*', ..] => self.enter_comment(),
                line @ ([b'#', ..] | [b'-', b'-'] | [b'-', b'-', ..=b' ' | 0x7F, ..]) => {
                    self.at += line.iter().take_while(|byte| **byte != b'\n').count();
                }
                rest => {
                    // Some character sets have spaces there.
                    self.is_unclear |= matches!(rest, [b'-', b'-', 0x80..=0xFF, ..]);
                    self.is_unterminated |= rest.is_empty() && self.is_in_code_comment;
                    return;
                }
            }
        }
    }

    /// Skips a block comment, or only its opening if the server runs it.
    fn enter_comment(&mut self) {
        const ONLY_MYSQL: Range<u32> = 50_700..100_000;
        let inside = &self.rest()[2..];
        let is_mariadbs = inside.starts_with(b"M");
        let marked = &inside[usize::from(is_mariadbs)..];
        let version = marked.get(1..).and_then(comment_version);
        let runs = version.zip(self.syntax.version).is_none_or(|((wanted, _), own)| {
            wanted <= own && (is_mariadbs || !ONLY_MYSQL.contains(&wanted))
        });
        if marked.starts_with(b"!") && runs {
            self.at += 3 + usize::from(is_mariadbs) + version.map_or(0, |(_, length)| length);
            self.is_in_code_comment = true;
            return;
        }
        let end = inside.windows(2).position(|pair| pair == b"*/");
        self.is_unterminated |= end.is_none();
        let inside = &inside[..end.map_or(inside.len(), |end| end + 2)];
        // Only a comment for another version may have another one inside. The server first overwrites its `!` with a space,
        // so in the process list it may look like any comment that begins with a number.
        self.is_unclear |= version.is_some() && inside.windows(2).any(|pair| pair == b"/*");
        self.at += 2 + inside.len();
    }

    /// Skips what follows an opening quote.
    fn skip_quoted(&mut self, quote: u8) {
        let is_string = quote == b'\'' || quote == b'"' && !self.syntax.ansi_quotes;
        let has_escapes = is_string && !self.syntax.no_backslash_escapes;
        let closing = if quote == b'[' { b']' } else { quote };
        loop {
            match *self.rest() {
                [] => {
                    self.is_unterminated = true;
                    return;
                }
                [b'\\', _, ..] if has_escapes => self.at += 2,
                [b']', b']', ..] if quote == b'[' => self.at += 2,
                [first, ..] if first == closing => {
                    self.at += 1;
                    return;
                }
                _ => self.skip_character(),
            }
        }
    }
}

impl<'a> Iterator for Lexer<'a> {
    type Item = (Token<'a>, Range<usize>);

    fn next(&mut self) -> Option<Self::Item> {
        self.skip_blanks();
        let (start, first) = (self.at, *self.rest().first()?);
        let is_letter =
            |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..);
        while self.rest().first().is_some_and(is_letter) {
            self.skip_character();
        }
        if self.at > start {
            return Some((Token::Word(&self.text[start..self.at]), start..self.at));
        }
        self.at += 1;
        if !(matches!(first, b'\'' | b'"' | b'`') || first == b'[' && self.syntax.mssql) {
            return Some((Token::Symbol(first), start..self.at));
        }
        self.skip_quoted(first);
        Some((Token::Quoted(first), start..self.at))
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
