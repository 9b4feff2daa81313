//! Quoting input in messages.

use std::borrow::Cow;

/// The text, with its middle left out if it is longer than `bytes_max`. Both ends stay, because a parser's
/// message quotes the input first and says what is wrong with it last.
#[must_use]
pub fn abbreviate(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    let head = text.floor_char_boundary(bytes_max / 2);
    let tail = text.ceil_char_boundary(text.len() - bytes_max / 2);
    Cow::Owned(format!("{}[{} bytes omitted]{}", &text[..head], tail - head, &text[tail..]))
}

/// The input as this crate's errors quote it.
pub(crate) fn quoted(text: &str) -> String {
    format!("`{}`", abbreviate(text, 80))
}

/// Whether a space separates two digits. The parsing libraries would read `1 5GB` as 15GB.
pub(crate) fn has_split_number(text: &str) -> bool {
    let numeric = |c: char| c.is_ascii_digit() || c == '.';
    let words = || text.split_whitespace();
    words().zip(words().skip(1)).any(|(a, b)| a.ends_with(numeric) && b.starts_with(numeric))
}
