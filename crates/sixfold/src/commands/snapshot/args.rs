//! Options and help of `sixfold snapshot`.

use backup::catalog::snapshot_name;
use clap::{Args, Subcommand};

use crate::cli::backup::SourceArgs;
use crate::cli::{ClusterName, ClusterOption, VolumeArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Name the volume's present state, and keep it beyond the retention period.
    Create(NameArgs),
    /// List a volume's snapshots.
    List(ListSnapshotsArgs),
    /// Delete a snapshot.
    Delete(NameArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold snapshot create before-migration
  sixfold restore --snapshot before-migration --name undo
  sixfold snapshot delete before-migration")]
pub(crate) struct NameArgs {
    /// Snapshot name.
    #[arg(value_parser = snapshot_name)]
    pub name: String,
    #[command(flatten)]
    pub of: VolumeArgs<ClusterOption>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold snapshot list
  sixfold snapshot list orders --from s3://backups/prod --json")]
pub(crate) struct ListSnapshotsArgs {
    #[command(flatten)]
    pub volume: ClusterName,
    #[command(flatten)]
    pub source: SourceArgs,
}
