//! `sixfold completions` and `sixfold man`: the command tree in the forms that shells and `man` read.

pub(crate) mod args;

use anyhow::Context as _;
use args::{CompletionsArgs, ManArgs};
use clap::CommandFactory as _;

use crate::cli::Cli;
use crate::output::print_result;

/// Prints a completion script.
pub(crate) fn run(args: &CompletionsArgs) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "sixfold", &mut script);
    print_result(&String::from_utf8_lossy(&script))
}

/// Writes a manual page for every command.
pub(crate) fn man(args: &ManArgs) -> anyhow::Result<()> {
    // volatile: output, which no process reads
    std::fs::create_dir_all(&args.dir)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), &args.dir))
        .with_context(|| format!("cannot write to {}", args.dir.display()))
}
