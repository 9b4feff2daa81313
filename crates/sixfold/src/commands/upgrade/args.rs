//! Options and help of `sixfold upgrade`.

use clap::Args;

use crate::cli::ListArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  apt-get install ./sixfold_*.deb          on every host; or a new minor version of the database server
  sixfold upgrade --dry-run                list what would be restarted
  sixfold upgrade

Restarts etcd, the control plane and the storage nodes one host at a time, then each cluster's replicas, then its writer
after a switchover, then the routers. If it is interrupted, run it again, on any host. For a new major version of
PostgreSQL, see `sixfold volume upgrade`.")]
pub(crate) struct UpgradeArgs {
    /// Only list what is outdated.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub list: ListArgs,
}
