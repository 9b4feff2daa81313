//! Splits the text of `pg_hba.conf` into lines, fields and tokens. Pure.
//!
//! The server's view `pg_hba_file_rules` shows neither which files a rule reads nor which words were quoted, and `"all"` is a name
//! while `all` is everybody. Only these two facts are taken from the text.

use std::mem::take;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Token {
    pub text: String,
    /// It begins with a quotation mark, so it is not a keyword, a group or a file.
    pub is_quoted: bool,
}

/// The tokens that commas join.
pub(crate) type Field = Vec<Token>;

/// The fields of each line, with the line's number. A line that ends in a backslash includes the next one.
pub(crate) fn lines(text: &str) -> Vec<(usize, Vec<Field>)> {
    let mut physical = text.split('\n').map(|line| line.trim_end_matches('\r')).zip(1..);
    let mut lines = Vec::new();
    while let Some((mut last, number)) = physical.next() {
        let mut joined = String::new();
        while let Some(continued) = last.strip_suffix('\\') {
            joined.push_str(continued);
            last = physical.next().map_or("", |(line, _)| line);
        }
        lines.push((number, fields(&(joined + last))));
    }
    lines
}

fn fields(line: &str) -> Vec<Field> {
    let (mut fields, mut field) = (Vec::new(), Vec::new());
    let mut rest = line;
    loop {
        rest = rest.trim_start_matches(SEPARATORS);
        if rest.is_empty() || rest.starts_with('#') {
            fields.extend((!field.is_empty()).then_some(field));
            return fields;
        }
        let (token, after) = token(rest);
        field.push(token);
        if !after.starts_with(',') {
            fields.push(take(&mut field));
        }
        rest = after;
    }
}

const SEPARATORS: [char; 4] = [' ', '\t', '\r', ','];

/// The token at the start of `text`, and what follows it.
fn token(text: &str) -> (Token, &str) {
    let mut token = Token { text: String::new(), is_quoted: text.starts_with('"') };
    let mut characters = text.char_indices().peekable();
    let mut is_inside = false;
    while let Some((at, character)) = characters.next() {
        if !is_inside && (character == '#' || SEPARATORS.contains(&character)) {
            return (token, &text[at..]);
        }
        if character != '"' || (is_inside && characters.next_if(|next| next.1 == '"').is_some()) {
            token.text.push(character);
        } else {
            is_inside = !is_inside;
        }
    }
    (token, "")
}
