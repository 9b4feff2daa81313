//! Checks why something has failed. A test that accepts any error also passes when the server is down.

use anyhow::{Context as _, Result, ensure};

/// Checks that `outcome` is an error which gives `reason`. Where the error quotes a script, only the script's output
/// counts, because the script itself may contain the same words.
///
/// # Errors
/// If it is a success, or has another reason.
pub fn refused<T>(outcome: Result<T>, reason: &str) -> Result<()> {
    let error = outcome.err().with_context(|| format!("it succeeded in spite of `{reason}`"))?;
    let said = format!("{error:#}");
    let output = said.split_once("` ended with ").map_or(said.as_str(), |(_, output)| output);
    ensure!(output.contains(reason), "expected `{reason}`, not: {said}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::refused;
    use crate::cluster::systemd::output;

    #[test]
    fn only_the_output_of_a_failed_script_is_its_reason() {
        let gives_it =
            |script| refused(output(Command::new("sh").args(["-c", script])), "no room").is_ok();
        assert!(gives_it("echo no room >&2; false"));
        assert!(!gives_it("echo no room"));
        assert!(!gives_it("echo no luck; false # no room"));
    }
}
