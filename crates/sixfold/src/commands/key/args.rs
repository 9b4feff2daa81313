//! Options and help of `sixfold key`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use input::duration;

use crate::cli::ListArgs;
use crate::cli::backup::SourceArgs;
use crate::cli::master_key::MasterKeyArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Turn encryption at rest on in an installation; it cannot be turned off again.
    #[command(after_help = "Examples:
  sixfold key enable                                  with a new key
  sixfold key enable --master-key-file master.key
  sixfold key enable --master-key-command 'vault kv get -field=keys secret/sixfold'

Run it on any host that `sixfold init` or `join` has set up. It checks the key on every host, gives it to them, restarts
the storage nodes one host at a time, and returns when all of them encrypt. If it is interrupted, run it again.

Keep a copy of the key off the hosts: without it, neither the nodes nor the backups can be read.")]
    Enable(EnableArgs),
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
  sixfold key status --json")]
    Status(SourceArgs),
    /// Replace the master key; no data is rewritten and nothing restarts.
    #[command(after_help = "Examples:
  sixfold key rotate                            in an installation: on every host, and in the backup
  sixfold key rotate --new-key-file new.key     with a key from `sixfold key init` that you have stored safely
  sixfold key rotate --keep-old                 then copy /etc/sixfold/master.key, and run `sixfold key retire`

In a development cluster, it only adds a key, and `sixfold key retire` removes the old one. The same holds on hosts that
were set up without `sixfold init`: there, copy the key file to every storage host after each of the two commands.
With a key command, make that print the new key on its first line, and run `sixfold key retire` instead.")]
    Rotate(RotateArgs),
    /// Finish a rotation: once the newest key opens every node and backup, remove the older keys.
    #[command(after_help = "Examples:
  sixfold key retire
  sixfold key retire --timeout 5m

It changes nothing while a node, for example one that is down, or another region still needs an older key.")]
    Retire(RetireArgs),
    /// Wrap a backup location's data keys with exactly the current master keys.
    #[command(after_help = "Example:
  sixfold key rewrap --from s3://backups/old --master-key-file /etc/sixfold/master.key    needs no cluster

`rotate` and `retire` do this for the cluster's own location and for --from. For any other, run it after each.")]
    Rewrap(SourceArgs),
}

#[derive(Debug, Args)]
pub(crate) struct EnableArgs {
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
    /// Go on although a secondary region of a global database does not encrypt.
    #[arg(long)]
    pub this_region_only: bool,
    #[command(flatten)]
    pub to: ListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Take the new key from this file [default: a random one].
    #[arg(long, value_name = "FILE")]
    pub new_key_file: Option<PathBuf>,
    /// In an installation, leave the older keys in use until `sixfold key retire`.
    #[arg(long)]
    pub keep_old: bool,
    #[command(flatten)]
    pub source: SourceArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RetireArgs {
    /// How long to wait for the nodes; a bare number is seconds.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = duration::seconds)]
    pub timeout: Duration,
    /// Retire the keys even if some nodes still need them; those must then be wiped and rebuilt.
    #[arg(long)]
    pub force: bool,
    /// Without `sixfold init`, leave out the other regions of global databases, even if they use these keys.
    #[arg(long)]
    pub this_region_only: bool,
    #[command(flatten)]
    pub source: SourceArgs,
}
