//! The release's commands, flags, environment variables and configuration keys are still accepted.
//!
//! Each line of `tests/released/command-line.txt` is tried with `--help` at its end, so that it is parsed
//! and nothing is run. A hidden alias therefore counts.

use std::path::Path;

use anyhow::{Result, ensure};

use super::{Build, released_file, scratch};

/// Commands that take their options from a file.
const ROLES: [&str; 4] = ["node", "compute", "control", "router"];
/// Flags that the release accepts and its help does not show.
const HIDDEN: [&str; 6] = [
    "run node --hold-background",
    "run node --flush-size=64MB",
    "run node --log-file-size=64MB",
    "run node --supervisor=5",
    "run compute --evict-everything",
    "run dev up --through=a1=127.0.0.1:1",
];

/// The help text, if these arguments are accepted.
fn help(build: &Build, dir: &Path, arguments: &str, flag: &str) -> Result<Option<String>> {
    let mut command = build.command();
    let output = command.args(arguments.split_whitespace()).arg(flag).current_dir(dir).output()?;
    Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Whether a line holds: `run ARGUMENTS`, `env VARIABLE COMMAND` or `config ROLE KEY = VALUE`.
fn holds(build: &Build, dir: &Path, line: &str) -> Result<bool> {
    let (kind, rest) = line.split_once(' ').unwrap_or((line, ""));
    let (first, last) = rest.split_once(' ').unwrap_or((rest, ""));
    std::fs::write(dir.join("file"), if kind == "config" { last } else { "" })?;
    Ok(match kind {
        "env" => help(build, dir, last, "--help")?.is_some_and(|text| text.contains(first)),
        "config" => help(build, dir, &format!("{first} --config=file"), "--help")?.is_some(),
        _ => help(build, dir, rest, "--help")?.is_some(),
    })
}

/// A value as users write it for this placeholder.
fn example(placeholder: &str) -> &'static str {
    match placeholder {
        "ADDRESS" => "127.0.0.1:1",
        "ADDRESS=NAME,..." => "127.0.0.1:1=a1,a2",
        "AZ" => "a",
        "FILE" | "DIR" | "IMAGES" => "file",
        "LISTEN" => "127.0.0.1",
        "MEMBERS" => "http://127.0.0.1:1",
        "NAME" | "NODE" | "VOLUME" | "USER" => "a1",
        "NAME=VALUE" => "work_mem=8MB",
        "PORT" => "6000",
        "PREFIX" => "/prefix",
        "SIZE" => "64MB",
        _ => "5",
    }
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    text.split_once(start)?.1.split_once(end).map(|(inside, _)| inside)
}

/// Lines for one option, from its entry in the help: `NAME <PLACEHOLDER> description`.
fn option_lines(command: &str, entry: &str) -> Vec<String> {
    let mut words = entry.split_whitespace();
    let name = words.next().unwrap_or_default();
    let placeholder = words.next().and_then(|word| between(word, "<", '>'));
    let values: Vec<Option<&str>> = match between(entry, "[possible values: ", ']') {
        Some(values) => values.split(", ").map(Some).collect(),
        None => vec![placeholder.map(example)],
    };
    let mut lines = Vec::new();
    for value in values {
        let suffix = value.map(|value| format!("={value}")).unwrap_or_default();
        lines.push(format!("run {command} --{name}{suffix}"));
        if ROLES.contains(&command) && name != "config" {
            let toml = match value {
                Some(number) if number.parse::<u32>().is_ok() => number.to_owned(),
                Some(text) => format!("{text:?}"),
                None => "true".to_owned(),
            };
            lines.push(format!("config {command} {name} = {toml}"));
        }
    }
    lines.extend(between(entry, "[env: ", '=').map(|name| format!("env {name} {command}")));
    lines
}

/// Every line that the help of this build implies.
pub fn describe(build: &Build) -> Result<String> {
    let dir = scratch()?;
    let mut lines = vec!["run --version".to_owned()];
    let mut commands = vec![String::new()];
    while let Some(command) = commands.pop() {
        let text = help(build, dir.path(), &command, "-h")?.unwrap_or_default();
        let section = |title| text.split("\n\n").find_map(|part| part.strip_prefix(title));
        for line in section("Commands:\n").unwrap_or_default().lines() {
            let name = line.split_whitespace().next().filter(|name| *name != "help");
            commands.extend(name.map(|name| format!("{command} {name}").trim().to_owned()));
        }
        let options = section("Options:").unwrap_or_default();
        lines.extend(options.split("\n      --").skip(1).flat_map(|o| option_lines(&command, o)));
        lines.push(format!("run {command}").trim().to_owned());
    }
    lines.extend(HIDDEN.map(str::to_owned));
    lines.sort();
    for line in &lines {
        ensure!(holds(build, dir.path(), line)?, "the release does not accept `{line}`");
    }
    Ok(lines.join("\n") + "\n")
}

#[test]
fn released_commands_flags_and_config_keys_are_accepted() -> Result<()> {
    let (build, dir) = (Build::current(), scratch()?);
    for wrong in ["run nothing", "run node --nothing", "run node --az=", "config node nothing = 1"]
    {
        ensure!(!holds(&build, dir.path(), wrong)?, "`{wrong}` passes, so this test shows nothing");
    }
    let released = std::fs::read_to_string(released_file("command-line.txt"))?;
    let mut broken = Vec::new();
    for line in released.lines() {
        if !holds(&build, dir.path(), line)? {
            broken.push(line);
        }
    }
    ensure!(broken.is_empty(), "no longer accepted (keep an alias):\n{}", broken.join("\n"));
    Ok(())
}
