//! What commands print: results on standard output, progress and warnings on standard error.

mod table;

use std::io::Write as _;

use admin::limited::adapted;
use anyhow::Context as _;
pub(crate) use table::{row, table};

/// Writes progress or a warning to standard error.
pub(crate) fn say(line: &str) {
    system::say(&adapted(line));
}

/// Writes a result as JSON, or else as text.
pub(crate) fn print_either(
    as_json: bool,
    json: &serde_json::Value,
    text: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    print_result(&if as_json { printable_json(json) } else { text() })
}

/// What people have typed must not pass for further lines, or control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() })
        .collect()
}

/// The same for JSON, whose serializer escapes only the control characters below the space.
fn printable_json(json: &serde_json::Value) -> String {
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("{json:#}").chars().map(escape).collect()
}

/// Writes a result to standard output.
pub(crate) fn print_result(text: &str) -> anyhow::Result<()> {
    // JSON is for scripts, and the same for every caller.
    let text = if text.starts_with(['{', '[']) { text.to_owned() } else { adapted(text) };
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // The reader, `head` for example, has seen enough.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        written => written.context("cannot write to standard output"),
    }
}

/// The next step for a new volume.
pub(crate) fn serve_advice(volume: &str) -> String {
    format!("Serve it with `sixfold cluster create {volume} --existing-volume`.")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::printable_json;

    #[test]
    fn json_keeps_its_value_without_a_control_character() {
        let json = json!("é\u{1b}\u{7f}\\\u{9b}");
        let text = printable_json(&json);
        assert!(!text.contains(char::is_control), "{text:?}");
        assert_eq!(serde_json::from_str::<Value>(&text).ok(), Some(json));
    }
}
