//! Options and help of `sixfold key`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use input::duration;

use crate::cli::backup::SourceArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a file with a new master key.
    #[command(after_help = "Examples:
  sixfold key init /etc/sixfold/master.key
  sixfold node --master-key-file /etc/sixfold/master.key ...    on every storage node

Keep a copy in a safe place: without it, neither the nodes nor the backups can be read.")]
    Init {
        /// The file; it must not exist.
        file: PathBuf,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show which master keys open each storage node and each backup.
    #[command(after_help = "Examples:
  sixfold key status
  sixfold key status --config /etc/sixfold/node-a1.toml --json")]
    Status(SourceArgs),
    /// Begin a rotation: add a new key to the master key file, and rewrap the backups' keys.
    #[command(after_help = "Examples:
  sixfold key rotate --config /etc/sixfold/node-a1.toml    then copy the file to every storage host
  sixfold key retire --config /etc/sixfold/node-a1.toml    then copy it again

Nodes pick up the file without a restart, and no data is rewritten. With --master-key-command, make the command
print the new key on its first line instead of running `rotate`.")]
    Rotate(SourceArgs),
    /// Finish a rotation: once the newest key opens every node and backup, remove the older keys.
    #[command(after_help = "Examples:
  sixfold key retire
  sixfold key retire --config /etc/sixfold/node-a1.toml --timeout 5m

It changes nothing while a node, for example one that is down, still needs an older key.")]
    Retire(RetireArgs),
    /// Wrap a backup location's data keys with exactly the current master keys.
    #[command(after_help = "Example:
  sixfold key rewrap --from s3://backups/old --master-key-file /etc/sixfold/master.key    needs no cluster

`rotate` and `retire` do this for the cluster's own location and for --from. For any other, run it after each.")]
    Rewrap(SourceArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RetireArgs {
    /// How long to wait for the nodes; a bare number is seconds.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = duration::seconds)]
    pub timeout: Duration,
    /// Retire the keys even if some nodes still need them; those must then be wiped and rebuilt.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub source: SourceArgs,
}
