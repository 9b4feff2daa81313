//! The layout of `sixfold --help`. Clap lists subcommands under one heading, so a template groups them.

use clap::Subcommand as _;

/// Each heading, and the commands under it. A heading ends in "commands", by which tests find its section.
pub(super) const GROUPS: [(&str, &[&str]); 7] = [
    ("Everyday commands", &["dev", "status", "doctor", "insight", "completions"]),
    (
        "Database commands",
        &[
            "cluster",
            "replica",
            "failover",
            "volume",
            "blue-green",
            "operation",
            "settings",
            "global",
        ],
    ),
    (
        "Backup and migration commands",
        &["backup", "restore", "restore-all", "snapshot", "import", "export"],
    ),
    ("Installation commands", &["init", "join", "host", "node", "dns", "upgrade", "services"]),
    ("Security commands", &["access", "access-key", "rules", "audit", "cert", "key"]),
    ("Verification commands", &["segment", "verify-volume", "verify-redo"]),
    ("Service commands", &["control", "agent", "compute", "router", "api"]),
];

/// Clap's default template, with the commands in their groups.
pub(super) fn template() -> String {
    let root = super::Command::augment_subcommands(clap::Command::new("sixfold"));
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned());
            text +=
                &format!("  {literal}{name:width$}{literal:#}  {}\n", about.unwrap_or_default());
        }
    }
    format!("{text}\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::GROUPS;
    use crate::cli::Cli;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_help_lists_each_group_and_then_options_and_examples() {
        let help = Cli::command().render_help().to_string();
        for (heading, names) in GROUPS {
            let title = format!("{heading}:\n");
            assert!(title.ends_with(" commands:\n"), "{heading}");
            let section = help.split("\n\n").find_map(|part| part.strip_prefix(&title));
            let lines = section.expect(heading).lines();
            let listed: Vec<_> = lines.filter_map(|line| line.split_whitespace().next()).collect();
            assert_eq!(listed, names);
        }
        for part in ["Usage: sixfold <COMMAND>", "Promote a replica", "--version", "\nExamples:"] {
            assert!(help.contains(part), "no {part:?} in:\n{help}");
        }
    }
}
