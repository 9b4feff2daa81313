//! Options and help of `sixfold verify-volume`.

use clap::Args;

use crate::cli::VolumeArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold verify-volume                          the development cluster in ./sixfold-dev
  sixfold verify-volume --json | jq .counts
  sixfold verify-volume --control 10.0.0.1:7300  a deployment; run it on the writer's host

Requests a checkpoint, then compares the writer's pages, relation sizes, maps, directories, settings and
counters with those in storage. Whatever changes during the comparison is checked again.

Exit status: 0 identical, 1 different, 2 inconclusive.")]
pub(crate) struct VerifyVolumeArgs {
    #[command(flatten)]
    pub of: VolumeArgs,
}
