//! Options and help of `sixfold segment`.

use std::time::Duration;

use clap::{Args, Subcommand};
use input::duration;
use types::NodeId;

use crate::cli::ListArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum SegmentCommand {
    /// Verify the checksum of every stored block and repair any corruption.
    #[command(after_help = "Examples:
  sixfold segment verify                              all data on all nodes
  sixfold segment verify --node b1                    one node
  sixfold segment verify --volume orders --group 3    the six copies of one group, and the nodes' logs
  sixfold segment verify --json | jq '.nodes[] | {node, damaged, left}'

Nodes also do this on their own, once per --scrub-interval. Reads and writes continue. Corrupt blocks are
repaired from other copies.

Exit status: 0 intact or repaired, 1 corruption remains, 2 a node could not be checked.")]
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Verify only this node; may be repeated.
    #[arg(long, value_delimiter = ',')]
    pub node: Vec<NodeId>,
    /// Verify only this volume.
    #[arg(long)]
    pub volume: Option<String>,
    /// Verify only this protection group.
    #[arg(long)]
    pub group: Option<u32>,
    /// How long to wait for repairs; a bare number is seconds.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::seconds)]
    pub wait: Duration,
    #[command(flatten)]
    pub to: ListArgs,
}
