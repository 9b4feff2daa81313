//! A statement without its values, so that its executions add up and no data or password is kept (rules I2 and I270). Pure.
//!
//! Where a string ends depends on settings of the session, which a sample does not have. So an engine splits the text with
//! its own lexer once for every setting that could matter, and only what no such reading takes for a value is kept.

use std::ops::Range;

/// The start of a statement that is looked at.
pub const STATEMENT_BYTES_MAX: usize = 1024;
/// Stands for every statement of which nothing is kept.
const UNREADABLE: &str = "(not shown: its literals could not be told apart)";

/// What a token is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// A key word, a name, punctuation, or a part of a number.
    Code,
    /// A string, or anything else that must not be kept.
    Value,
}

/// The tokens of a text under one choice of a session's settings. Between them are spaces and comments.
pub type Reading = Vec<(TokenKind, Range<usize>)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statement(String);

impl Statement {
    /// Replaces each literal of the first reading, and each list of them, with `?`. `readings` has every one that the server
    /// may have accepted; the statement is unreadable without any.
    #[must_use]
    pub fn new(text: &[u8], readings: impl IntoIterator<Item = Reading>) -> Statement {
        let mut readings = readings.into_iter().map(|reading| with_numbers(text, reading));
        let Some(first) = readings.next().filter(|first| !has_stray_quote(text, first)) else {
            return Statement::unreadable();
        };
        let kept = code_bytes(text, &first);
        let agrees = |other: Reading| {
            let code = code_bytes(text, &other);
            (0..text.len()).all(|at| !kept[at] || code[at] || text[at] == b' ')
        };
        if readings.all(agrees) { Statement(render(text, &first)) } else { Statement::unreadable() }
    }

    #[must_use]
    pub fn unreadable() -> Statement {
        Statement(UNREADABLE.to_owned())
    }

    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Makes values of the tokens of each number, such as `-1.5e3` and `0xFF`, and of parameters such as `$1`.
fn with_numbers(text: &[u8], mut reading: Reading) -> Reading {
    let mut number_end = None;
    for (kind, span) in reading.iter_mut().filter(|(kind, _)| *kind == TokenKind::Code) {
        let is_number = match text[span.start..] {
            [b'0'..=b'9', ..] | [b'-' | b'$', b'0'..=b'9', ..] => true,
            [first, ..] => number_end == Some(span.start) && (is_in_word(first) || first == b'.'),
            [] => false,
        };
        if is_number {
            (*kind, number_end) = (TokenKind::Value, Some(span.end));
        }
    }
    reading
}

/// Whether a word follows a string at once, as in `'it's'`. The server refuses that, but the word was meant as data.
fn has_stray_quote(text: &[u8], reading: &Reading) -> bool {
    reading.iter().any(|(kind, span)| {
        *kind == TokenKind::Value
            && text[span.clone()].ends_with(b"'")
            && text.get(span.end).is_some_and(|next| is_in_word(*next))
    })
}

fn code_bytes(text: &[u8], reading: &Reading) -> Vec<bool> {
    let mut is_code = vec![false; text.len()];
    for (kind, span) in reading {
        is_code[span.clone()].fill(*kind == TokenKind::Code);
    }
    is_code
}

fn render(text: &[u8], reading: &Reading) -> String {
    let (mut out, mut last) = (String::new(), None);
    for (kind, span) in reading {
        if last.is_some_and(|(_, end)| end < span.start) {
            out.push(' ');
        }
        match kind {
            TokenKind::Code => out.push_str(&String::from_utf8_lossy(&text[span.clone()])),
            TokenKind::Value if last == Some((TokenKind::Value, span.start)) => {}
            TokenKind::Value => out.push('?'),
        }
        for repeated in ["?", "(?)"] {
            let before =
                out.strip_suffix(repeated).and_then(|start| start.trim_end().strip_suffix(','));
            if let Some(before) = before.filter(|before| before.ends_with(repeated)) {
                out.truncate(before.len());
            }
        }
        last = Some((*kind, span.end));
    }
    out.trim_end_matches([' ', ';']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token for each character that is no space; those in `values` are values.
    fn reading(text: &str, values: &str) -> Reading {
        let kind = |c| if values.contains(c) { TokenKind::Value } else { TokenKind::Code };
        let tokens = text.char_indices().filter(|(_, c)| *c != ' ');
        tokens.map(|(at, c)| (kind(c), at..at + 1)).collect()
    }

    #[test]
    fn nothing_is_kept_if_another_reading_takes_more_for_a_value() {
        let text = "a (x, -1.5e3), ($2) b;";
        let with = |values: &[&str]| {
            Statement::new(text.as_bytes(), values.iter().map(|values| reading(text, values)))
        };
        assert_eq!(with(&["x"]).text(), "a (?) b");
        assert_eq!(with(&["x", ""]), with(&["x"]));
        assert_eq!(with(&["x", "xb"]), Statement::unreadable());
        assert_eq!(with(&[]), Statement::unreadable());
    }
}
