//! Options and help of `sixfold failover`.

use clap::Args;

use crate::cli::VolumeArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold failover                        promote the best replica of the development cluster
  sixfold failover --target local-3
  sixfold failover orders --control 10.0.0.1:7300

New transactions become read-only and running ones get two seconds to finish. Then sessions are closed and
the replica is promoted. No acknowledged commit is lost, and the old writer restarts as a replica.
PostgreSQL's unlogged tables are empty afterwards.
Failover after a crash is automatic and does not need this command.")]
pub(crate) struct FailoverArgs {
    /// Replica to promote [default: the most up-to-date replica of the lowest tier].
    #[arg(long, value_name = "NAME")]
    pub target: Option<String>,
    /// Promote it even if its host lacks a locale, a library or a collation version that the writer has.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub of: VolumeArgs,
}
