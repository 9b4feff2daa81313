//! Runs a command where it belongs, and records it (`installation` `commands-run-on-a-host`).
//!
//! A limited identity can reach nothing but the host service, so a control host runs its commands. So it does for an
//! administrator on another machine, who lacks the bucket's keys and may not reach the instances.
//!
//! Reading order: `table` (what each command needs), `invocation` (a command line, and whether a scope allows it), `trail`
//! (its entries in the audit trail), `destination` (which installation gets them), `advice` (what a limited caller is told to
//! run), then `caller` and `host` (the two ends).

mod advice;
mod caller;
mod destination;
mod host;
mod invocation;
mod table;
mod trail;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::cli::Command;
use crate::commands::{self, host::args::HostCommand};
use invocation::Invocation;

/// Runs the command that `words` have been parsed into.
pub(crate) fn run(words: &[OsString], command: Command) -> anyhow::Result<ExitCode> {
    if matches!(command, Command::Host(HostCommand::Command)) {
        return host::run();
    }
    // A service may take required options from a file.
    let Ok(invocation) = Invocation::parse(words) else { return commands::run(command) };
    if let Some(status) = caller::run_on_a_host(&invocation, words, &command)? {
        return Ok(status);
    }
    trail::recorded(&invocation, || commands::run(command))
        .map_err(|error| missing_joins(&invocation, &error).map_or(error, anyhow::Error::msg))
}

/// The control plane cannot tell an outage from an installation that is still being set up, but the join file can.
fn missing_joins(invocation: &Invocation, error: &anyhow::Error) -> Option<String> {
    if !format!("{error:#}").contains("no control-plane leader") {
        return None;
    }
    installation::setup::missing_joins(&invocation.installation()?.join_file()?)
}
