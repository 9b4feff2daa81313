//! Options and help of `sixfold completions` and `sixfold man`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  source <(sixfold completions bash)
  sixfold completions fish > ~/.config/fish/completions/sixfold.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell.
    #[arg(value_enum, ignore_case = true)]
    pub shell: Shell,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:
  sixfold man ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Directory to write the pages to.
    pub dir: PathBuf,
}
