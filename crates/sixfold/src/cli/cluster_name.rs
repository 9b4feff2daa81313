//! How a command is told which cluster it is about: by its first argument, or by `--cluster` if that is taken. A cluster
//! has its volume's name, so `--volume` means the same.

use std::ops::Deref;

use clap::Args;

const DEFAULT: &str = "main";

/// For a command without another argument.
#[derive(Debug, Args)]
pub(crate) struct ClusterName {
    /// Name of the cluster, or of a volume [default: main].
    #[arg(id = "cluster_name", value_name = "CLUSTER", conflicts_with = "volume")]
    argument: Option<String>,
    /// The same, as an option.
    #[arg(long, visible_alias = "cluster", value_name = "CLUSTER")]
    volume: Option<String>,
}

impl ClusterName {
    pub(crate) fn given(&self) -> Option<&str> {
        self.argument.as_deref().or(self.volume.as_deref())
    }
}

impl Deref for ClusterName {
    type Target = str;

    fn deref(&self) -> &str {
        self.given().unwrap_or(DEFAULT)
    }
}

/// For a command whose argument is something else, such as a snapshot.
#[derive(Debug, Args)]
pub(crate) struct ClusterOption {
    /// Name of the cluster, or of a volume.
    #[arg(long, visible_alias = "cluster", value_name = "CLUSTER", default_value = DEFAULT)]
    volume: String,
}

impl Deref for ClusterOption {
    type Target = str;

    fn deref(&self) -> &str {
        &self.volume
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use crate::cli::{Cli, Command};

    fn parse(line: &str) -> Result<Command, clap::Error> {
        Cli::try_parse_from(line.split(' ')).map(|cli| cli.command)
    }

    #[test]
    fn the_name_is_an_argument_or_an_option_but_not_both() {
        for (words, name) in [
            ("", "main"),
            (" shop", "shop"),
            (" --cluster shop", "shop"),
            (" --volume shop", "shop"),
        ] {
            let Ok(Command::Status(args)) = parse(&format!("sixfold status{words}")) else {
                panic!("{words}")
            };
            assert_eq!(&*args.of.volume, name);
        }
        for line in ["sixfold failover a --cluster b", "sixfold backup verify a --all"] {
            assert_eq!(parse(line).expect_err(line).exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn every_command_that_selects_a_volume_takes_a_clusters_name() {
        /// Services, and commands about a volume alone.
        const OTHERS: [&str; 4] = ["compute", "router", "segment", "import"];
        fn visit(command: &clap::Command) {
            let name = command.get_name();
            if OTHERS.contains(&name) {
                return;
            }
            if let Some(option) = command.get_arguments().find(|it| it.get_long() == Some("volume"))
            {
                assert!(
                    option.get_all_aliases().unwrap_or_default().contains(&"cluster"),
                    "{name}"
                );
                let has_argument = command.get_positionals().next().is_some();
                // A restore names two volumes, so both are options.
                assert!(has_argument || name == "restore", "{name}");
            }
            command.get_subcommands().for_each(visit);
        }
        visit(&Cli::command());
    }
}
