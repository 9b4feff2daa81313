//! Generates `docs/reference/commands.md` from the command tree, and tests that the page is current.

use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};

use super::Cli;
use super::help::GROUPS;

const REGENERATE: &str = "SIXFOLD_REGENERATE=1 cargo test --workspace --bin sixfold cli::reference";
/// Options that are described once: their heading, a command that has them, and their names.
const SHARED: [(&str, &str, &[&str]); 3] = [
    ("Connection options", "status", &["dir", "control", "config", "tls"]),
    ("Service options", "node", &["tls", "audit-log", "config"]),
    ("Master key options", "node", &["master-key-file", "master-key-command"]),
];

/// Help text as Markdown: outside code, `<` and `*` are literal.
fn markdown(text: &str) -> String {
    let escape = |(index, part): (usize, &str)| {
        if index % 2 == 0 { part.replace('<', "\\<").replace('*', "\\*") } else { part.to_owned() }
    };
    text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`").replace('\n', " ")
}

/// An argument's name, its help, and the notes that `--help` adds.
fn entry(arg: &Arg) -> String {
    let mut text = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let mut note = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            text += &format!(" [{label}: {}]", values.join(", "));
        }
    };
    if arg.get_action().takes_values() && !arg.is_hide_default_value_set() {
        let defaults = arg.get_default_values().iter();
        note("default", defaults.map(|value| value.display().to_string()).collect());
    }
    if !arg.is_hide_possible_values_set() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        note("values", values.map(|value| value.get_name().to_owned()).collect());
    }
    let variable = arg.get_env().filter(|_| !arg.is_hide_env_set());
    note("env", variable.iter().map(|name| name.display().to_string()).collect());
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    note("alias", aliases.iter().map(|alias| format!("--{alias}")).collect());
    let required = if arg.is_required_set() && !arg.is_positional() { " (required)" } else { "" };
    format!("`{arg}`{required}: {}", markdown(&text))
}

/// Appends a list item for the command, unless it only holds subcommands, and one for each of those.
fn describe(page: &mut String, path: &str, command: &Command, shared: &[(&str, Vec<String>)]) {
    let mut usage = path.to_owned();
    let mut entries = Vec::new();
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
        match arg.get_long() {
            Some("help") => {}
            Some("json") => usage += " [--json]",
            Some(_) => entries.push(entry(arg)),
            None => {
                usage += &format!(" {arg}");
                entries.push(entry(arg));
            }
        }
    }
    let mut links = Vec::new();
    for (heading, options) in shared {
        if options.iter().all(|option| entries.contains(option)) {
            entries.retain(|entry| !options.contains(entry));
            let name = heading.to_lowercase();
            links.push(format!("[{name}](#{})", name.replace(' ', "-")));
        }
    }
    if !command.is_subcommand_required_set() {
        let about = markdown(&command.get_about().map(ToString::to_string).unwrap_or_default());
        let takes =
            if links.is_empty() { String::new() } else { format!(" Takes {}.", links.join(", ")) };
        *page += &format!("- **`{usage}`**: {about}.{takes}\n");
        page.extend(entries.iter().map(|entry| format!("  - {entry}\n")));
    }
    for child in command.get_subcommands() {
        if !child.is_hide_set() && child.get_name() != "help" {
            describe(page, &format!("{path} {}", child.get_name()), child, shared);
        }
    }
}

fn page() -> String {
    let mut root = Cli::command();
    root.build();
    let command = |name: &str| root.find_subcommand(name).expect(name);
    let mut page = format!(
        "# Commands\n\n<!-- Generated from the help texts by: {REGENERATE} -->\n\n\
         `sixfold COMMAND --help` adds examples, and [Configuration](configuration.md#values) describes sizes, durations and addresses.\n\
         `--json` prints the result as JSON. The exit status is 0 for success, 1 for failure and 2 for wrong usage; the\n\
         verification commands exit with 1 for a difference and with 2 if they are inconclusive, and `doctor` exits with 1\n\
         for warnings and with 2 for failures.\n\n\
         | Group | Commands |\n|---|---|\n"
    );
    for (heading, names) in GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[{name}](#{name})")).collect();
        page += &format!("| {heading} | {} |\n", links.join(", "));
    }
    let shared = SHARED.map(|(heading, owner, names)| {
        let option = |name: &&str| {
            let mut options = command(owner).get_arguments();
            entry(options.find(|option| option.get_long() == Some(*name)).expect(name))
        };
        (heading, names.iter().map(option).collect::<Vec<_>>())
    });
    page += "\n## Shared options\n";
    for (heading, options) in &shared {
        page += &format!("\n### {heading}\n\n- {}\n", options.join("\n- "));
    }
    for (heading, names) in GROUPS {
        page += &format!("\n## {heading}\n");
        for &name in names {
            page += &format!("\n### {name}\n\n");
            describe(&mut page, &format!("sixfold {name}"), command(name), &shared);
        }
    }
    page
}

#[test]
fn the_command_reference_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
    let page = page();
    if std::env::var_os("SIXFOLD_REGENERATE").is_some() {
        std::fs::write(&file, &page).expect("the page is writable");
    }
    let is_current = std::fs::read_to_string(&file).is_ok_and(|committed| committed == page);
    assert!(is_current, "docs/reference/commands.md is out of date; run: {REGENERATE}");
}
