//! Options and help of `sixfold status`.

use clap::Args;

use crate::cli::VolumeArgs;
use crate::cli::groups::GroupPage;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold status                                     the development cluster in ./sixfold-dev
  sixfold status --json | jq .volume
  sixfold status orders --control 10.0.0.1:7300
  sixfold status --groups 200-219                    some groups of a large volume
  sixfold status --config /etc/sixfold/control.toml

VCL is the WAL position up to which four of six copies are complete, VDL the end of the last whole record
below it (the durable position), and SCL the position up to which one copy is complete.")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub of: VolumeArgs,
    #[command(flatten)]
    pub page: GroupPage,
}
