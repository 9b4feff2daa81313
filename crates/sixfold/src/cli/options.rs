//! Options and value parsers that several commands share.
//!
//! A new option takes its parser from `input`: `size::parse`, `duration::seconds`, `address::parse`.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::{ClusterArgs, ClusterName};

/// A service's configuration file.
#[derive(Clone, Debug, Args)]
pub(crate) struct FileArg {
    /// Read options from a TOML file: `dir = "/x"` means `--dir /x`. The command line overrides the file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Ties a service to the process that supervises it.
#[derive(Clone, Debug, Args)]
pub(crate) struct Supervised {
    /// Stop when this process exits.
    #[arg(long, hide = true, value_name = "PID")]
    pub supervisor: Option<u32>,
}

/// Selects a development cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct DirArg {
    /// Directory of the development cluster.
    #[arg(long, env = "SIXFOLD_DIR", default_value = "./sixfold-dev")]
    pub dir: PathBuf,
}

/// Whether `--dir` or its variable was given, even with the default value. It must come before the field that takes
/// the value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DirIsGiven(pub bool);

impl FromArgMatches for DirIsGiven {
    fn from_arg_matches(matches: &ArgMatches) -> Result<DirIsGiven, clap::Error> {
        Ok(DirIsGiven(matches.value_source("dir") != Some(ValueSource::DefaultValue)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        DirIsGiven::from_arg_matches(matches).map(|given| *self = given)
    }
}

impl Args for DirIsGiven {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Selects a cluster and the output format.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// Selects a cluster, one of its volumes and the output format.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs<Name: Args = ClusterName> {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    #[command(flatten)]
    pub volume: Name,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// Parses `NAME=VALUE`.
pub(crate) fn name_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => {
            Ok((name.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(format!("`{text}` is not NAME=VALUE, such as work_mem=64MB")),
    }
}

/// Parses a protection group's size. It cannot be changed later, so a bad one is refused before it is saved.
pub(crate) fn group_size(text: &str) -> Result<u64, String> {
    match input::size::parse(text)? {
        bytes if bytes < types::GROUP_BYTES_MIN => {
            Err(format!("`{text}` is too small; a protection group holds at least 1MB"))
        }
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_at_least_a_megabyte() {
        assert_eq!(group_size("1MB"), Ok(1 << 20));
        assert!(group_size("5").is_err_and(|why| why.contains("at least")));
    }
}
