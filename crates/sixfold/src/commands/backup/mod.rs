//! `sixfold backup`: the state of backups, and restore drills.
//!
//! Reading order: [`args`], [`status`], [`verify`] (a drill and its schedule), [`scratch`] (its instance), [`amcheck`]
//! and [`check_table`] (what it runs there).

mod amcheck;
pub(crate) mod args;
mod check_table;
mod scratch;
mod status;
mod verify;

use args::BackupCommand;

/// Runs a subcommand.
pub(crate) fn run(command: &BackupCommand) -> anyhow::Result<()> {
    match command {
        BackupCommand::Status(args) => status::run(args),
        BackupCommand::Verify(args) => verify::run(args),
    }
}
