//! `sixfold settings`: PostgreSQL's settings while it is not running.

pub(crate) mod args;

use local::{Layout, WRITER};

use crate::output::print_result;
use args::SettingsCommand;

/// Runs the command.
pub(crate) fn run(command: &SettingsCommand) -> anyhow::Result<()> {
    let SettingsCommand::Reset(args) = command;
    let layout = Layout::new(&args.dir.dir)?;
    // `dev up` starts this instance first.
    let instance = match layout.saved_file().exists() {
        true => layout.require()?.instance(WRITER),
        false => layout.dir,
    };
    let lines = compute::server::reset::request(&instance, &args.names)?;
    match lines.is_empty() {
        true => print_result("ALTER SYSTEM has set nothing"),
        false => print_result(&format!("the next start resets:\n  {}", lines.join("\n  "))),
    }
}
