//! Options and help of `sixfold global`.

use std::time::Duration;

use clap::{Args, Subcommand};
use input::{address, duration};

use crate::cli::ClusterArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum GlobalCommand {
    /// Make a volume the primary of a new global database.
    Create(CreateArgs),
    /// Replicate the database into another cluster, as a secondary region.
    AddRegion(AddArgs),
    /// Turn a secondary region into an independent database; removing the last region ends the global database.
    RemoveRegion(RemoveArgs),
    /// Show every region's role, lag and recovery point (RPO).
    #[command(after_help = "Examples:
  sixfold global status
  sixfold global status --json | jq '.regions[] | {name, rpo_ms}'

lag  time until log that is durable in the primary region is durable in this one
rpo  a failover to this region now loses no commit older than this")]
    Status(GlobalArgs),
    /// Move the primary to another region without losing a commit. Replication slots are lost.
    Switchover(SwitchoverArgs),
    /// Promote a secondary region when the primary is lost.
    Failover(FailoverArgs),
    /// Hold commits back while no secondary's RPO is within a limit.
    RpoLimit(RpoLimitArgs),
}

/// Selects a global database, through any of its regions.
#[derive(Debug, Args)]
pub(crate) struct GlobalArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Name of the global database, or of its volume in this region.
    #[arg(long, visible_alias = "volume", default_value = "main")]
    pub name: String,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold global create --region us-east-1 --control 10.0.0.1:7300
  sixfold global create shop --volume orders --region eu --control 10.0.0.1:7300 --rpo-limit 20s

Then add secondaries with `sixfold global add-region`.")]
pub(crate) struct CreateArgs {
    /// Name of the global database [default: the volume's].
    pub name: Option<String>,
    /// The volume that becomes its primary.
    #[arg(long, visible_alias = "cluster", default_value = "main")]
    pub volume: String,
    /// A name for this cluster's region.
    #[arg(long, value_parser = region)]
    pub region: String,
    /// Where other regions reach this cluster's control plane [default: as this command does].
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse_servers)]
    pub advertise: Option<String>,
    /// Hold commits back while no secondary's RPO is within this; a bare number is seconds [default: off].
    #[arg(long, value_name = "DURATION", value_parser = rpo_limit)]
    pub rpo_limit: Option<RpoLimit>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold global add-region us-west-2 --region-control 10.1.0.1:7300 --control 10.0.0.1:7300

The command returns when the region has a complete copy; interrupting it does not stop the copying.
For a region that is a member already, it changes the address.")]
pub(crate) struct AddArgs {
    /// A name for the new region.
    #[arg(value_parser = region)]
    pub region: String,
    /// The control plane of that region's cluster; separate several addresses with commas.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse_servers)]
    pub region_control: String,
    /// Name of the volume that is created there [default: the same as here].
    #[arg(long, value_name = "VOLUME")]
    pub region_volume: Option<String>,
    /// Return at once, without waiting for the copy.
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub of: GlobalArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold global remove-region us-west-2

The region keeps its data. The command returns when its endpoints no longer lead to the primary, and one of its
instances is its writer. A region that is down finds out when it returns.")]
pub(crate) struct RemoveArgs {
    /// The region.
    #[arg(value_parser = region)]
    pub region: String,
    #[command(flatten)]
    pub of: GlobalArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold global switchover --to west

Both regions must be up. The old primary becomes a secondary, without copying anything.")]
pub(crate) struct SwitchoverArgs {
    /// The region that becomes the primary.
    #[arg(long, value_name = "REGION", value_parser = region)]
    pub to: String,
    #[command(flatten)]
    pub of: GlobalArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold global failover --to west                      show what could be lost, and change nothing
  sixfold global failover --to west --allow-data-loss

It needs only the region that takes over. The old primary rejoins when it returns, and keeps its unreplicated
commits as a volume of their own.")]
pub(crate) struct FailoverArgs {
    /// The region that becomes the primary.
    #[arg(long, value_name = "REGION", value_parser = region)]
    pub to: String,
    /// Accept the loss of commits that have not reached that region.
    #[arg(long)]
    pub allow_data_loss: bool,
    #[command(flatten)]
    pub of: GlobalArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold global rpo-limit 20s
  sixfold global rpo-limit off")]
pub(crate) struct RpoLimitArgs {
    /// At least 2s, or `off`; a bare number is seconds.
    #[arg(value_parser = rpo_limit)]
    pub limit: RpoLimit,
    #[command(flatten)]
    pub of: GlobalArgs,
}

/// Milliseconds, or off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RpoLimit(pub Option<u64>);

fn rpo_limit(text: &str) -> Result<RpoLimit, String> {
    if ["off", "none"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        return Ok(RpoLimit(None));
    }
    duration::seconds(text).map(|limit: Duration| RpoLimit(Some(limit.as_millis() as u64)))
}

/// Parses a region's name.
pub(crate) fn region(text: &str) -> Result<String, String> {
    let name = text.trim().to_ascii_lowercase();
    registry::check_region_name(&name).map(|()| name)
}
