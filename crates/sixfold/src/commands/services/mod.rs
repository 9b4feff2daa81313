//! `sixfold services`: what systemd does for a host's services, for containers and other hosts without it.

pub(crate) mod args;

use args::ServicesCommand;
use installation::host::Paths;
use installation::services::{stop_supervisor, supervise};

/// Runs a subcommand.
pub(crate) fn run(command: &ServicesCommand) -> anyhow::Result<()> {
    match command {
        ServicesCommand::Run(args) => supervise(&Paths::new(&args.root)?),
        ServicesCommand::Stop(args) => stop_supervisor(&Paths::new(&args.root)?),
    }
}
