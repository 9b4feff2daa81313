//! Splits SQL into tokens by PostgreSQL's rules for comments, strings and identifiers.
//!
//! Any bytes are accepted, in linear time: an unterminated string or comment runs to the end, and the server
//! reports the error. Sampled statements are read with it too.

use std::ops::Range;

/// What a token is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A key word or an unquoted identifier.
    Word,
    /// An identifier in double quotes.
    Quoted,
    /// A string constant of any form.
    String,
    /// One byte of anything else.
    Symbol,
}

/// A token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    /// What it is.
    pub kind: Kind,
    /// Its text without the outer quotes. Escapes are not resolved.
    pub text: &'a [u8],
    /// Where it is, with the quotes.
    pub span: Range<usize>,
}

impl Token<'_> {
    /// Whether it is this key word or symbol.
    #[must_use]
    pub fn is(&self, word: &str) -> bool {
        matches!(self.kind, Kind::Word | Kind::Symbol)
            && self.text.eq_ignore_ascii_case(word.as_bytes())
    }

    /// Whether it is one of these.
    #[must_use]
    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }
}

/// The tokens of a text.
#[derive(Clone, Debug)]
pub struct Lexer<'a> {
    text: &'a [u8],
    at: usize,
    standard_strings: bool,
    /// The position of a quote whose meaning an earlier token has decided, and whether a backslash escapes after it.
    decided: Option<(usize, bool)>,
    is_unterminated: bool,
}

fn begins_word(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

fn continues_tag(byte: u8) -> bool {
    begins_word(byte) || byte.is_ascii_digit()
}

fn ends_line(byte: u8) -> bool {
    byte == b'\n' || byte == b'\r'
}

impl<'a> Lexer<'a> {
    /// `standard_strings` is the session's `standard_conforming_strings`.
    #[must_use]
    pub fn new(text: &'a [u8], standard_strings: bool) -> Lexer<'a> {
        Lexer { text, at: 0, standard_strings, decided: None, is_unterminated: false }
    }

    /// Whether the text has ended inside a string, a quoted identifier or a block comment.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unterminated(&self) -> bool {
        self.is_unterminated
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    fn skip_while(&mut self, is_part: impl Fn(u8) -> bool) {
        self.at += self.rest().iter().take_while(|byte| is_part(**byte)).count();
    }

    /// Skips white space and comments.
    fn skip_space(&mut self) {
        self.skip_blanks();
        while self.rest().starts_with(b"/*") {
            self.skip_comment();
            self.skip_blanks();
        }
    }

    /// The same up to a block comment.
    fn skip_blanks(&mut self) {
        loop {
            match self.rest() {
                [b' ' | b'\t'..=b'\r', ..] => self.at += 1,
                [b'-', b'-', ..] => self.skip_while(|byte| !ends_line(byte)),
                _ => return,
            }
        }
    }

    fn skip_comment(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.rest() {
                [] => (depth, self.is_unterminated) = (0, true),
                [b'/', b'*', ..] => (depth, self.at) = (depth + 1, self.at + 2),
                [b'*', b'/', ..] => (depth, self.at) = (depth - 1, self.at + 2),
                _ => self.at += 1,
            }
            if depth == 0 {
                return;
            }
        }
    }

    /// Reads quoted text whose opening takes `opening` bytes.
    fn quoted(&mut self, opening: usize, quote: u8, has_escapes: bool) -> &'a [u8] {
        self.at += opening;
        let start = self.at;
        loop {
            match *self.rest() {
                [] => {
                    self.is_unterminated = true;
                    return &self.text[start..];
                }
                [b'\\', _, ..] if has_escapes => self.at += 2,
                [first, second, ..] if first == quote && second == quote => self.at += 2,
                [first, ..] if first == quote => {
                    self.at += 1;
                    return &self.text[start..self.at - 1];
                }
                _ => self.at += 1,
            }
        }
    }

    /// Reads a string in single quotes. One on a later line continues it, and so has the same escapes.
    fn string(&mut self, opening: usize, has_escapes: bool) -> &'a [u8] {
        let inner = self.quoted(opening, b'\'', has_escapes);
        let mut ahead = self.clone();
        ahead.skip_blanks();
        let is_continued = self.text[self.at..ahead.at].iter().copied().any(ends_line);
        self.decided = is_continued.then_some((ahead.at, has_escapes));
        inner
    }

    /// Reads a word. After the prefixes `B`, `X` and `U&`, no setting makes a backslash escape a quote.
    fn word(&mut self) -> &'a [u8] {
        let start = self.at;
        self.decided = match self.rest() {
            [b'b' | b'B' | b'x' | b'X', b'\'', ..] => Some((start + 1, false)),
            [b'u' | b'U', b'&', b'\'', ..] => Some((start + 2, false)),
            _ => None,
        };
        self.skip_while(|byte| continues_tag(byte) || byte == b'$');
        &self.text[start..self.at]
    }

    /// Reads a dollar-quoted string, if one begins here.
    fn dollar_quoted(&mut self) -> Option<&'a [u8]> {
        let rest = self.rest();
        let name = rest[1..].iter().take_while(|byte| continues_tag(**byte)).count();
        if rest.get(1 + name) != Some(&b'$') || rest[1].is_ascii_digit() {
            return None;
        }
        let (tag, inner) = rest.split_at(name + 2);
        // A tag has no dollar sign inside, so a comparison ends at the next one and the search is linear.
        let is_end = |at: &usize| {
            inner.len() - at >= tag.len() && tag.iter().zip(&inner[*at..]).all(|(a, b)| a == b)
        };
        let end = (0..inner.len()).find(is_end);
        self.is_unterminated = end.is_none();
        self.at += tag.len() + end.map_or(inner.len(), |end| end + tag.len());
        Some(&inner[..end.unwrap_or(inner.len())])
    }
}

impl<'a> Iterator for Lexer<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        self.skip_space();
        let start = self.at;
        let (kind, text) = match *self.rest() {
            [] => return None,
            [b'\'', ..] => {
                let decided = self.decided.filter(|(at, _)| *at == start);
                let has_escapes = decided.map_or(!self.standard_strings, |(_, has)| has);
                (Kind::String, self.string(1, has_escapes))
            }
            [b'e' | b'E', b'\'', ..] => (Kind::String, self.string(2, true)),
            [b'"', ..] => (Kind::Quoted, self.quoted(1, b'"', false)),
            [first, ..] if begins_word(first) => (Kind::Word, self.word()),
            [first, ..] => match (first == b'$').then(|| self.dollar_quoted()).flatten() {
                Some(inner) => (Kind::String, inner),
                None => {
                    self.at += 1;
                    (Kind::Symbol, &self.text[start..self.at])
                }
            },
        };
        Some(Token { kind, text, span: start..self.at })
    }
}
