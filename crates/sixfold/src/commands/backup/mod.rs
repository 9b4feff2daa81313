//! `sixfold backup`: turning backup on, the state of backups, their retention and deletion, and restore drills.

pub(crate) mod args;
mod enable;
mod manage;
mod restart;
mod status;
mod verify;

use args::BackupCommand;

/// Runs a subcommand.
pub(crate) fn run(command: &BackupCommand) -> anyhow::Result<()> {
    match command {
        BackupCommand::Enable(args) => enable::run(args),
        BackupCommand::Status(args) => status::run(args),
        BackupCommand::Verify(args) => verify::run(args),
        BackupCommand::Retention(args) => manage::retention(args),
        BackupCommand::Delete(args) => manage::delete(args),
        BackupCommand::Restart(args) => restart::run(args),
    }
}
