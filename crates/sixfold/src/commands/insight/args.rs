//! Options and help of `sixfold insight`.

use std::time::Duration;

use clap::Args;
use input::duration;

use crate::cli::VolumeArgs;

#[derive(Debug, Args)]
#[command(
    mut_arg("cluster_name", |name| name.help("Name of the cluster [default: main]")),
    after_help = "Examples:
  sixfold insight                                         the development cluster's writer, in the last hour
  sixfold insight orders --since 10m
  sixfold insight orders --instance orders-2 --since 2d
  sixfold insight orders --json | jq '.statements | max_by(.longest_seconds)'

Every instance samples its sessions once a second, and keeps its own history for seven days. Queries through the
reader endpoint are in the replicas' histories. Load is the average number of sessions that were running a statement,
or were in a wait. An identity that is limited to the level `read` does not get the text of statements."
)]
pub(crate) struct InsightArgs {
    /// Instance whose history to show [default: the writer].
    #[arg(long, value_name = "NAME")]
    pub instance: Option<String>,
    /// How far to look back, from 20s to 7d.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::seconds)]
    pub since: Duration,
    #[command(flatten)]
    pub of: VolumeArgs,
}
