//! Checks why something has failed. A test that accepts any error also passes when the server is down.

use anyhow::{Context as _, Result, ensure};

/// Checks that `outcome` is an error which gives `reason`.
///
/// # Errors
/// If it is a success, or has another reason.
pub fn refused<T>(outcome: Result<T>, reason: &str) -> Result<()> {
    let said = message(outcome, reason)?;
    ensure!(said.contains(reason), "expected `{reason}`, not: {said}");
    Ok(())
}

/// Checks that a script has run, and has failed with `reason` in its output. The error also quotes the script, which may
/// contain the same words.
///
/// # Errors
/// If it has succeeded, has not run, or has another reason.
pub fn script_refused<T>(outcome: Result<T>, reason: &str) -> Result<()> {
    let said = message(outcome, reason)?;
    let output = said.split_once("` ended with ").map(|(_, output)| output);
    ensure!(
        output.is_some_and(|output| output.contains(reason)),
        "expected `{reason}`, not: {said}"
    );
    Ok(())
}

fn message<T>(outcome: Result<T>, reason: &str) -> Result<String> {
    let error = outcome.err().with_context(|| format!("it succeeded in spite of `{reason}`"))?;
    Ok(format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::script_refused;
    use crate::cluster::systemd::output;

    #[test]
    fn only_the_output_of_a_failed_script_is_its_reason() {
        let gives_it = |shell, script| {
            script_refused(output(Command::new(shell).args(["-c", script])), "no room").is_ok()
        };
        assert!(gives_it("sh", "echo no room >&2; false"));
        assert!(!gives_it("sh", "echo no room"));
        assert!(!gives_it("sh", "echo no luck; false # no room"));
        assert!(!gives_it("/nonexistent/sh", "echo no room; false"));
    }
}
