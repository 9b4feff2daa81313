//! Lines of `postgresql.conf`, and the files that they include.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// As deep as PostgreSQL follows includes.
const INCLUDE_DEPTH_MAX: u32 = 10;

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

/// A parameter's value without the quotes that a configuration file would have around it.
#[must_use]
pub fn unquoted(value: &str) -> &str {
    let value = value.trim();
    value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(value)
}

/// Adds a setting to `into`, or the settings of the files that it includes. Their names are relative to `directory`.
/// A name that comes again moves to the end. `failed` is told of each file that cannot be read.
pub fn expand(
    setting: (String, String),
    directory: &Path,
    into: &mut Vec<(String, String)>,
    failed: &mut dyn FnMut(&Path, io::Error),
) {
    expand_at(0, setting, directory, into, failed);
}

fn expand_at(
    depth: u32,
    (name, value): (String, String),
    directory: &Path,
    into: &mut Vec<(String, String)>,
    failed: &mut dyn FnMut(&Path, io::Error),
) {
    let named = directory.join(&value);
    let included = match name.as_str() {
        "include_if_exists" if !named.exists() => Vec::new(),
        "include" | "include_if_exists" => vec![named],
        "include_dir" => files_in(&named).unwrap_or_else(|error| {
            failed(&named, error);
            Vec::new()
        }),
        _ => {
            into.retain(|(known, _)| *known != name);
            return into.push((name, value));
        }
    };
    for path in included.iter().filter(|_| depth <= INCLUDE_DEPTH_MAX) {
        match fs::read(path) {
            Ok(text) => {
                for setting in String::from_utf8_lossy(&text).lines().filter_map(parse_line) {
                    expand_at(depth + 1, setting, &path.with_file_name(""), into, failed);
                }
            }
            Err(error) => failed(path, error),
        }
    }
}

/// The files that `include_dir` reads, in its order.
fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let bytes = name.as_encoded_bytes();
        if bytes.ends_with(b".conf") && !bytes.starts_with(b".") {
            paths.push(directory.join(name));
        }
    }
    paths.sort();
    Ok(paths)
}
