//! Options and help of `sixfold snapshot`.

use backup::catalog::snapshot_name;
use clap::{Args, Subcommand};

use crate::cli::VolumeArgs;
use crate::cli::backup::SourceArgs;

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
    pub of: VolumeArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold snapshot list
  sixfold snapshot list --from s3://backups/prod --volume orders --json")]
pub(crate) struct ListSnapshotsArgs {
    /// Name or id of the volume.
    #[arg(long, default_value = "main")]
    pub volume: String,
    #[command(flatten)]
    pub source: SourceArgs,
}
