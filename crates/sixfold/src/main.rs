//! The `sixfold` binary: one subcommand per service, the operator's commands, and a development cluster.
//! Exit status: 0 success, 1 failure, 2 wrong usage; the verify commands have their own.
//!
//! Reading order: [`cli`] (the command tree, shared options, configuration files), [`commands`] (one folder
//! per command), [`output`] (what is printed), [`delegation`] (who may run a command, and where it runs).

mod cli;
mod commands;
mod delegation;
mod output;

use std::io;
use std::process::ExitCode;

use installation::access::REFUSED_IDENTITY;

fn main() -> ExitCode {
    let words = Vec::from_iter(std::env::args_os());
    let cli = match cli::parse(words.clone()) {
        Ok(cli) => cli,
        Err(error) => error.exit(),
    };
    system::private::restrict_new_files();
    engine::library::embed(include!(concat!(env!("OUT_DIR"), "/embedded.rs")));
    match delegation::run(&words, cli.command) {
        Ok(code) => code,
        Err(error) => {
            let message =
                refused_identity(&error).unwrap_or_else(|| format!("{error:#}{}", advice(&error)));
            let message = format!("sixfold: {message}");
            telemetry::say_last(admin::limited::adapted(&message));
            ExitCode::FAILURE
        }
    }
}

/// Explains a control plane that seems not to answer because it has refused the caller's certificate. In TLS 1.3, that
/// refusal follows the handshake, so the caller may see only that its first write fails.
fn refused_identity(error: &anyhow::Error) -> Option<String> {
    let cause = error.chain().find_map(|cause| cause.downcast_ref::<registry::Error>())?;
    let registry::Error::Unreachable { address, reason } = cause else { return None };
    let signs = ["Broken pipe", "rejected this certificate", "received fatal alert"];
    let was_refused = tls::installed().is_some() && signs.iter().any(|sign| reason.contains(sign));
    was_refused.then(|| {
        format!(
            "{REFUSED_IDENTITY} (the control plane at {address} has ended the connection: {reason})"
        )
    })
}

/// What to do about a failure whose own message does not say.
fn advice(error: &anyhow::Error) -> String {
    let is_full = |cause: &io::Error| {
        matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    };
    match error.chain().filter_map(|cause| cause.downcast_ref()).any(is_full) {
        true => format!("; {}", env::room::FULL),
        false => String::new(),
    }
}
