//! Options and help of `sixfold host`.

use clap::{Args, Subcommand};

use crate::cli::ListArgs;
use crate::commands::agent::args::name;
use crate::commands::services::args::RootArg;

#[derive(Debug, Subcommand)]
pub(crate) enum HostCommand {
    /// List the hosts, with their versions, instances and failing services.
    #[command(after_help = "Example:
  sixfold host list --json

For the engines and addresses that each host offers to clusters, see `sixfold cluster hosts`.")]
    List(ListArgs),
    /// Prepare a host for maintenance: move its writers to other hosts and stop its instances.
    #[command(after_help = "Example:
  sixfold host drain host2

Returns when the host can be switched off. It stays drained across reboots, until `sixfold host undrain`. A plain reboot
needs no drain.")]
    Drain {
        #[command(flatten)]
        host: HostArgs,
        /// Drain it even if switching it off would stop writes.
        #[arg(long)]
        force: bool,
    },
    /// Start a drained host's instances again.
    #[command(after_help = "Example:
  sixfold host undrain host2")]
    Undrain(HostArgs),
    /// Take a host out of the installation for good: move its instances and storage, and stop its services.
    #[command(after_help = "Example:
  sixfold host remove host4 --yes

It also works for a host that is gone, and can be repeated if it is interrupted. The first three hosts run etcd and are
replaced instead: give a new machine the same address and run `sixfold join` there.")]
    Remove {
        #[command(flatten)]
        host: HostArgs,
        /// Confirm the removal.
        #[arg(long, required = true)]
        yes: bool,
    },
    /// Run the host service, which reports on this host and applies changes to it.
    #[command(after_help = "Example:
  sixfold host run

`sixfold init` and `sixfold join` start it. It runs as root and accepts only administrators, on port 7310.")]
    Run(RootArg),
    /// Check a backup location or a master key as the services' user. Other commands run this.
    #[command(hide = true, after_help = "Example:\n  sixfold backup enable s3://backups/prod")]
    Task,
    /// Let the agent start this host's instances. sixfold-instances.service runs this.
    #[command(hide = true, after_help = "Example:\n  systemctl start sixfold-instances")]
    StartInstances(RootArg),
    /// Hand this host's writers over, then stop its instances and endpoints. sixfold-instances.service runs this.
    #[command(hide = true, after_help = "Example:\n  systemctl stop sixfold-instances")]
    StopInstances(RootArg),
}

/// Selects a host.
#[derive(Debug, Args)]
pub(crate) struct HostArgs {
    /// Host name, as in `sixfold host list`.
    #[arg(value_parser = name)]
    pub name: String,
    #[command(flatten)]
    pub list: ListArgs,
}
