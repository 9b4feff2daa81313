//! Decides whether a control host runs a command, and sends it there.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Context as _;
use installation::access::{RemoteCommand, run_remotely, runs_commands};
use installation::host::identity;
use tls::{Credentials, Role};

use super::invocation::Invocation;
use super::table::Needs;
use crate::cli::{Command, delegated};
use crate::commands::cluster;

/// With one of these, the caller has a bucket or keys of their own in mind.
const OWN_SOURCE: [&str; 4] = ["from", "master_key_file", "master_key_command", "cache_dir"];

/// `None` if the command is to run here.
pub(super) fn run_on_a_host(
    invocation: &Invocation,
    words: &[OsString],
    command: &Command,
) -> anyhow::Result<Option<ExitCode>> {
    let Some(args) = invocation.installation() else { return Ok(None) };
    let Some((dir, own)) =
        args.tls.as_ref().and_then(|dir| Some((dir, Credentials::load(dir).ok()?)))
    else {
        return Ok(None);
    };
    let control = match own.identity().role() {
        Role::User => {
            identity::act_as(dir)?;
            let known = own.snapshot().control_addresses().lines().next().map(str::to_owned);
            args.control
                .clone()
                .or(known)
                .context("name the installation with --control HOST:PORT")?
        }
        Role::Admin => {
            let entry = &invocation.entry;
            let lacks_keys =
                args.config_file().is_none() && !OWN_SOURCE.iter().any(|id| invocation.has(id));
            let needs_host = entry.uses_bucket || entry.asks_instance;
            let Some(control) = args
                .named_control()
                .filter(|_| entry.needs != Needs::Local && needs_host && lacks_keys)
            else {
                return Ok(None);
            };
            identity::act_as(dir)?;
            if !runs_commands(&control) {
                return Ok(None);
            }
            control
        }
        _ => return Ok(None),
    };
    if let Command::Cluster(command) = command {
        cluster::read_files(command)?;
    }
    let arguments =
        words.iter().skip(1).map(|word| word.to_str().map(str::to_owned)).collect::<Option<_>>();
    let command = RemoteCommand {
        arguments: arguments.context("the command line must be UTF-8")?,
        files: delegated::files_read(),
    };
    let status =
        run_remotely(&control, &command)?.context("no control host has taken the command")?;
    Ok(Some(status.into()))
}
