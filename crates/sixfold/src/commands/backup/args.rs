//! Options and help of `sixfold backup`.

use clap::{Args, Subcommand};

use crate::cli::backup::SourceArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Show what is restorable, how far the backup is behind, and its size.
    Status(StatusArgs),
    /// Check every object of a backup, restore it into a scratch volume, and read every page.
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold backup status
  sixfold backup status --from s3://backups/prod --json    needs no cluster")]
pub(crate) struct StatusArgs {
    /// Only the volumes with this name or id.
    #[arg(long)]
    pub volume: Option<String>,
    #[command(flatten)]
    pub source: SourceArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold backup verify
  sixfold backup verify --from s3://backups/prod --volume orders --control 10.0.0.1:7300

The scratch volume takes as much space as the original until the command ends.")]
pub(crate) struct VerifyArgs {
    /// Name or id of the volume that was backed up.
    #[arg(long, default_value = "main")]
    pub volume: String,
    #[command(flatten)]
    pub source: SourceArgs,
}
