//! Lines of `postgresql.conf`. Pure.

/// The name, in lower case, and the unquoted value of a line; `None` for a comment or a line that PostgreSQL refuses.
#[must_use]
pub fn parse_line(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let is_name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '$');
    let (name, rest) = line.split_at(line.find(|c| !is_name(c))?);
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let (value, rest) = match rest.strip_prefix('\'') {
        Some(quoted) => unquote(quoted)?,
        None => {
            let end = rest.find(|c: char| c == '#' || c.is_whitespace()).unwrap_or(rest.len());
            let (value, rest) = rest.split_at(end);
            (Some(value).filter(|value| !value.is_empty())?.to_owned(), rest)
        }
    };
    let rest = rest.trim_start();
    let is_complete = !name.is_empty() && (rest.is_empty() || rest.starts_with('#'));
    is_complete.then(|| (name.to_ascii_lowercase(), value))
}

/// The text up to the closing quote, and what follows that.
fn unquote(mut rest: &str) -> Option<(String, &str)> {
    let mut value = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['\'', '\\'])?);
        value.extend_from_slice(plain.as_bytes());
        let (byte, length) = match special.as_bytes() {
            [b'\'', b'\'', ..] => (Some(b'\''), 2),
            [b'\'', ..] => {
                return Some((String::from_utf8_lossy(&value).into_owned(), &special[1..]));
            }
            [_, digits @ ..] if matches!(digits.first(), Some(b'0'..=b'7')) => {
                let digits = digits.iter().take(3).take_while(|digit| matches!(digit, b'0'..=b'7'));
                let add = |(code, length): (u8, usize), digit: &u8| {
                    (code << 3 | (digit - b'0'), length + 1)
                };
                let (code, length) = digits.fold((0, 1), add);
                (Some(code), length)
            }
            [_, b'b', ..] => (Some(8), 2),
            [_, b'f', ..] => (Some(12), 2),
            [_, b'n', ..] => (Some(b'\n'), 2),
            [_, b'r', ..] => (Some(b'\r'), 2),
            [_, b't', ..] => (Some(b'\t'), 2),
            [_, other, ..] if other.is_ascii() => (Some(*other), 2),
            _ => (None, 1),
        };
        value.extend(byte);
        rest = &special[length..];
    }
}

/// The line, with its end, that gives a setting this value.
#[must_use]
pub fn format_line(name: &str, value: &str) -> String {
    let value =
        value.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n").replace('\r', r"\r");
    format!("{name} = '{value}'\n")
}
