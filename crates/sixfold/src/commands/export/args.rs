//! Options and help of `sixfold export`.

use std::path::PathBuf;

use clap::Args;

use crate::cli::VolumeArgs;
use crate::cli::migration::MigrationArgs;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold export --to /var/lib/postgresql/copy
  pg_ctl -D /var/lib/postgresql/copy -o '-p 6000' start
  sixfold export orders --to /mnt/orders --control 10.0.0.1:7300
  sixfold export shop --to /var/lib/mysql --user mysql

The directory has every commit that was acknowledged before the command started. The database keeps running. Start a
stock server of the volume's major version on it. PostgreSQL listens on localhost and has fsync and full_page_writes on.")]
pub(crate) struct ExportArgs {
    /// A new or empty directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub to: PathBuf,
    #[command(flatten)]
    pub migration: MigrationArgs,
    #[command(flatten)]
    pub of: VolumeArgs,
}
