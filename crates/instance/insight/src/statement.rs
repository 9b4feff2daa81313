//! A statement without its values, so that its executions add up and no data or password is kept (rule I2). Pure.

/// The start of a statement that is looked at.
const BYTES_MAX: usize = 1024;

/// How an engine writes literals.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// Encloses a name. Double quotes otherwise enclose a string.
    pub name_quote: char,
    /// Whether a backslash escapes in every string, and not only after `E`.
    pub always_escapes: bool,
    pub has_dollar_quotes: bool,
    pub has_hash_comments: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statement(String);

impl Statement {
    /// Replaces each literal, and each list of them, with `?`. The text may be cut off anywhere.
    #[must_use]
    pub fn new(text: &str, dialect: Dialect) -> Statement {
        let (mut rest, mut out) = (&text[..text.floor_char_boundary(BYTES_MAX)], String::new());
        while !rest.is_empty() {
            let (token, length) = next_token(rest, dialect);
            match token {
                Token::Space if out.is_empty() || out.ends_with(' ') => {}
                Token::Space => out.push(' '),
                Token::Literal => out.push('?'),
                Token::Other => out.push_str(&rest[..length]),
            }
            for repeated in ["?", "(?)"] {
                let before =
                    out.strip_suffix(repeated).and_then(|start| start.trim_end().strip_suffix(','));
                if let Some(before) = before.filter(|before| before.ends_with(repeated)) {
                    out.truncate(before.len());
                }
            }
            rest = &rest[length..];
        }
        out.truncate(out.trim_end_matches([' ', ';']).len());
        Statement(out)
    }

    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }
}

enum Token {
    Space,
    Literal,
    Other,
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii()
}

/// With its length, which is never zero.
fn next_token(text: &str, dialect: Dialect) -> (Token, usize) {
    let first = text.chars().next().unwrap_or_default();
    let run = |is_part: fn(char) -> bool| text.find(|c| !is_part(c)).unwrap_or(text.len());
    let through = |from: usize, end: &str| {
        text[from..].find(end).map_or(text.len(), |at| from + at + end.len())
    };
    match first {
        _ if first.is_whitespace() || first.is_control() => (Token::Space, first.len_utf8()),
        '-' if text.starts_with("--") => (Token::Space, through(2, "\n")),
        '#' if dialect.has_hash_comments => (Token::Space, through(1, "\n")),
        '/' if text.starts_with("/*") => (Token::Space, through(2, "*/")),
        _ if first == dialect.name_quote => (Token::Other, quoted(text, false)),
        '\'' | '"' => (Token::Literal, quoted(text, dialect.always_escapes)),
        'e' | 'E' if text[1..].starts_with('\'') => (Token::Literal, 1 + quoted(&text[1..], true)),
        '0'..='9' => (Token::Literal, run(|c| is_in_word(c) || c == '.')),
        '-' if text[1..].starts_with(|c: char| c.is_ascii_digit()) => {
            (Token::Literal, 1 + next_token(&text[1..], dialect).1)
        }
        '$' if dialect.has_dollar_quotes => {
            let end = text[1..].find(|c| !is_in_word(c)).map_or(text.len(), |at| at + 1);
            let is_tag = text[end..].starts_with('$');
            (Token::Literal, if is_tag { through(end + 1, &text[..=end]) } else { end })
        }
        _ if is_in_word(first) => (Token::Other, run(|c| is_in_word(c) || c == '$')),
        _ => (Token::Other, 1),
    }
}

/// The length of what the text's first byte encloses. Inside, that byte is doubled.
fn quoted(text: &str, escapes: bool) -> usize {
    let (bytes, mut at) = (text.as_bytes(), 1);
    while let Some(byte) = bytes.get(at) {
        let is_quote = *byte == bytes[0];
        if is_quote && bytes.get(at + 1) != Some(byte) {
            return at + 1;
        }
        at += if is_quote || (escapes && *byte == b'\\') { 2 } else { 1 };
    }
    text.len()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const STANDARD: Dialect = Dialect {
        name_quote: '"',
        always_escapes: false,
        has_dollar_quotes: true,
        has_hash_comments: false,
    };
    const OTHER: Dialect = Dialect {
        name_quote: '`',
        always_escapes: true,
        has_dollar_quotes: false,
        has_hash_comments: true,
    };

    #[test]
    fn values_lists_and_comments_go_and_names_stay() {
        for (dialect, given, wanted) in [
            (
                STANDARD,
                "select \"it's\", t1.a\n from t1 where b in (1, -2.5,$3); -- x",
                "select \"it's\", t1.a from t1 where b in (?)",
            ),
            (
                STANDARD,
                "/* it's */ insert into t values ('a\\', 1), (E'b\\'', 2)",
                "insert into t values (?)",
            ),
            (
                STANDARD,
                "alter role r password $x$ $$ secret$x$ valid until 'cut o",
                "alter role r password ? valid until ?",
            ),
            (OTHER, "SET `a'` = \"s\\\"\", b = 0x1F # it's", "SET `a'` = ?, b = ?"),
        ] {
            assert_eq!(Statement::new(given, dialect).text(), wanted);
        }
    }

    #[test]
    fn any_text_is_read_and_no_string_shows_wherever_it_is_cut() {
        let pieces = [
            "'", "\"", "\\", "$", "$$", "--", "/*", "*/", "\n", "é", "E", "-1", ",", "(", ")", "`",
            "#",
        ];
        for seed in 0..5000_u64 {
            let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
            let text: String =
                random.iter().map(|byte| pieces[usize::from(*byte) % pieces.len()]).collect();
            for dialect in [STANDARD, OTHER] {
                assert!(Statement::new(&text, dialect).text().len() <= text.len());
                let whole =
                    format!("set a = '{}secret'", text.replace('\\', "\\\\").replace('\'', "''"));
                for end in (9..=whole.len()).filter(|end| whole.is_char_boundary(*end)) {
                    assert_eq!(
                        Statement::new(&whole[..end], dialect).text(),
                        "set a = ?",
                        "{whole}"
                    );
                }
            }
        }
    }
}
