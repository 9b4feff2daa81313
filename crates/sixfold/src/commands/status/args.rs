//! Options and help of `sixfold status`.

use clap::Args;

use crate::cli::VolumeArgs;
use crate::cli::groups::GroupPage;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold status                                     every cluster in ./sixfold-dev, or of this host's installation
  sixfold status orders --control 10.0.0.1:7300
  sixfold status orders --detail
  sixfold status --groups 200-219                    some groups of a large volume
  sixfold status --json | jq .volume

Without a name it shows every cluster and unfinished import, but --detail, --groups and --json show only `main`. The
exit status is 0 whatever the answers are, and 1 if an installation's control plane cannot be asked. For a health
check, use `sixfold doctor`.

In the details, VCL is the WAL position up to which four of six copies are complete, VDL the end of the last whole
record below it (the durable position), and SCL the position up to which one copy is complete.")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub of: VolumeArgs,
    /// Add the processes, the log positions and each copy of the volume; --groups implies it.
    #[arg(long)]
    pub detail: bool,
    #[command(flatten)]
    pub page: GroupPage,
}
