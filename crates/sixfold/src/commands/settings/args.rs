//! Options and help of `sixfold settings`.

use clap::{Args, Subcommand};

use crate::cli::{ClusterOption, DirArg, VolumeArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Show a database's settings, each with its origin.
    Show(ShowArgs),
    /// Undo an ALTER SYSTEM setting that keeps PostgreSQL from starting.
    Reset(ResetArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold settings show                                   in the development cluster
  sixfold settings show work_mem timezone --volume orders
  sixfold settings show --volume copy --json | jq '.settings[] | select(.origin == \"inherited\")'

It reads the volume, so it needs no writer. For each name the strongest value comes first. A setting that is not
listed has the database server's own default. Settings of roles and databases are not shown.")]
pub(crate) struct ShowArgs {
    /// Show only these settings.
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub of: VolumeArgs<ClusterOption>,
}

#[derive(Debug, Args)]
#[command(
    mut_arg("dir", |dir| dir.help("Directory of the instance, or of a development cluster")),
    after_help = "Examples:
  sixfold settings reset shared_preload_libraries                    in the development cluster
  sixfold settings reset shared_buffers --dir /var/lib/sixfold/compute
  sixfold settings reset --all --dir /var/lib/sixfold/compute

Run it on the host where PostgreSQL failed to start, then start the instance again. It needs neither the control
plane nor the storage nodes. The setting is removed from the volume when that instance becomes the writer.
While a writer is running, use ALTER SYSTEM RESET instead."
)]
pub(crate) struct ResetArgs {
    /// Settings to reset.
    #[arg(value_name = "NAME", required_unless_present = "all")]
    pub names: Vec<String>,
    /// Reset everything that ALTER SYSTEM has set.
    #[arg(long, conflicts_with = "names")]
    pub all: bool,
    #[command(flatten)]
    pub dir: DirArg,
}
