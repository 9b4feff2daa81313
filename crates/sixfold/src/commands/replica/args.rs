//! Options and help of `sixfold replica`.

use clap::{Args, Subcommand};

use crate::cli::{DirArg, VolumeArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum ReplicaCommand {
    /// Add a replica to a development cluster; short for `cluster add-instance main`.
    #[command(after_help = "Examples:
  sixfold replica add
  sixfold replica add local-7

A replica copies no data and accepts queries within seconds. In an installation, add one with
`sixfold cluster add-instance`.")]
    Add(AddArgs),
    /// Remove a development cluster's replica; short for `cluster remove-instance main`.
    #[command(after_help = "Example:
  sixfold replica remove local-2")]
    Remove(RemoveArgs),
    /// List a volume's replicas with their replay position and lag.
    #[command(after_help = "Examples:
  sixfold replica list
  sixfold replica list --json | jq '.replicas[] | {name, lag_ms}'
  sixfold replica list --control 10.0.0.1:7300

Lag is the time from a commit on the writer until it is visible on the replica; `-` means unknown.
The replayed LSN is how far the replica has applied the log. The pids are those of its database server and of
the Sixfold daemon that runs it. `cache` says whether its pages are cached on disk or in memory.")]
    List(VolumeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// Replica name, local-2 to local-16 [default: the first unused one].
    pub name: Option<String>,
    /// Return as soon as its process exists.
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// Replica name.
    pub name: String,
}
