//! Progress and warnings on standard error.

use std::io::Write as _;

/// Writes a line to standard error. A closed pipe or a full disk there must not stop the command.
pub fn say(line: &str) {
    writeln!(std::io::stderr(), "{line}").unwrap_or_default();
}
