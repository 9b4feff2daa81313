//! Options and help of `sixfold services`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum ServicesCommand {
    /// Run the services that `sixfold init` or `sixfold join` has configured, and restart those that exit.
    #[command(after_help = "Example:
  sixfold services run

Runs until Ctrl-C or SIGTERM, then stops everything on this host. The logs are in /var/log/sixfold.")]
    Run(RootArg),
    /// Stop a `sixfold services run`, with this host's services and instances.
    #[command(after_help = "Example:
  sixfold services stop")]
    Stop(RootArg),
}

/// Where a host's files are.
#[derive(Debug, Args)]
pub(crate) struct RootArg {
    /// Keep etc/ and var/ below this directory; systemd is then not used.
    #[arg(long, value_name = "DIR", default_value = "/")]
    pub root: PathBuf,
}
