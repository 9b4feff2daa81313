//! Options and help of `sixfold upgrade`.

use clap::Args;

use crate::cli::ListArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  apt-get install ./sixfold_*.deb          on every host; or an update of a database server or a library
  sixfold upgrade --dry-run                list what would be restarted
  sixfold upgrade

Restarts what runs a replaced program or library, or older settings than its files have: etcd, the control plane and the
storage nodes one host at a time, then each cluster's replicas, then its writer after a switchover, then the routers with
their poolers. A switchover empties PostgreSQL's unlogged tables; --dry-run names the clusters that get one.
If it is interrupted, run it again, on any host. It refuses to restart anything into an older Sixfold.
For a new major version of PostgreSQL, see `sixfold volume upgrade`.")]
pub(crate) struct UpgradeArgs {
    /// Only list what is outdated.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub list: ListArgs,
}
