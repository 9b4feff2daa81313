//! Options and help of `sixfold verify-volume`.

use clap::Args;

use crate::cli::VolumeArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold verify-volume                          the development cluster in ./sixfold-dev
  sixfold verify-volume --all                    every page, also those that the writer has not cached
  sixfold verify-volume --json | jq .counts
  sixfold verify-volume --control 10.0.0.1:7300  a deployment; run it on the writer's host

Requests a checkpoint, then compares the writer's pages, relation sizes, maps, directories, settings and
counters with those in storage. Whatever changes during the comparison is checked again.

The writer has only the pages in its cache. --all also reads every page from every storage node that has it, and
compares those copies with each other. That reads the volume six times, and leaves the writer's cache as it is.

Exit status: 0 identical, 1 different, 2 inconclusive.")]
pub(crate) struct VerifyVolumeArgs {
    #[command(flatten)]
    pub of: VolumeArgs,
    /// Also compare the copies of every page in storage with each other; only for PostgreSQL.
    #[arg(long)]
    pub all: bool,
}
