//! Options and help of `sixfold join`.

use std::path::PathBuf;

use clap::Args;
use types::{Az, NodeId};

use crate::commands::init::args::SetupArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ssh root@10.0.0.1 cat /etc/sixfold/join.json | sixfold join -
  sixfold join join.json --name host4 --az a --address 10.0.0.4

The first three hosts run etcd, the control plane and the API. Every host runs two storage nodes and an agent. Running
the command again completes an interrupted setup and keeps existing files.")]
pub(crate) struct JoinArgs {
    /// The first host's /etc/sixfold/join.json, or - for standard input.
    pub file: PathBuf,
    /// Name of a further host, which `sixfold init` did not list; at most 13 characters.
    #[arg(long, requires_all = ["az", "address"])]
    pub name: Option<NodeId>,
    /// Its availability zone.
    #[arg(long, requires = "name")]
    pub az: Option<Az>,
    #[command(flatten)]
    pub setup: SetupArgs,
}
