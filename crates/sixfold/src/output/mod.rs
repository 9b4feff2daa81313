//! What commands print: results on standard output, progress and warnings on standard error.

mod table;

use std::io::Write as _;

use anyhow::Context as _;
pub(crate) use system::say;
pub(crate) use table::{row, table};

/// Writes a result as JSON, or else as text.
pub(crate) fn print_either(
    as_json: bool,
    json: &serde_json::Value,
    text: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    print_result(&if as_json { format!("{json:#}") } else { text() })
}

/// Writes a result to standard output.
pub(crate) fn print_result(text: &str) -> anyhow::Result<()> {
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
