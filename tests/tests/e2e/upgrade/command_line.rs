//! The releases' commands, flags, environment variables and configuration keys are still accepted.
//!
//! Each line of their `command-line.txt` is tried with `--help` at its end, so that it is parsed
//! and nothing is run. A hidden alias therefore counts.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, ensure};

use super::{Build, Release, outputs, scratch};

/// What a release's help does not show.
pub struct Unlisted {
    /// Commands that take their options from a file.
    roles: &'static [&'static str],
    /// Hidden commands, whose help is read like that of the others.
    commands: &'static [&'static str],
    /// Hidden flags and aliases, and the values of positional arguments.
    lines: &'static [&'static str],
}

pub const FIRST: Unlisted = Unlisted {
    roles: &["node", "compute", "control", "router"],
    commands: &[],
    lines: &[
        "run node --hold-background",
        "run node --flush-size=64MB",
        "run node --log-file-size=64MB",
        "run node --supervisor=5",
        "run compute --evict-everything",
        "run dev up --through=a1=127.0.0.1:1",
    ],
};
const SECOND: Unlisted = Unlisted {
    roles: &["node", "compute", "control", "router", "agent", "api"],
    commands: &[],
    lines: &[
        "run agent --dev",
        "run cert mode accept",
        "run cert mode connect",
        "run cert mode require",
        "run cert rotate-ca finish",
        "run cert rotate-ca prepare",
        "run cert rotate-ca switch",
        "run control recover --node=127.0.0.1:1",
        "run dev up --engine=aurora-mysql",
        "run dev up --engine=aurora-postgresql",
        "run dev up --engine=mariadb",
        "run dev up --engine=postgres",
        "run dev up --first-region=5",
        "run global status --volume=a1",
        "run import --name=a1",
        "run man",
    ],
};
const THIRD: Unlisted = Unlisted {
    roles: &["dns"],
    commands: &["host start-instances", "host stop-instances", "host task", "pod"],
    lines: &[
        "run backup retention 30d",
        "run backup retention default",
        "run completions bash",
        "run completions elvish",
        "run completions fish",
        "run completions powershell",
        "run completions zsh",
        "run dev kill --signal=15",
        "run dev kill --signal=9",
        "run dev kill --signal=SIGCONT",
        "run dev kill --signal=SIGKILL",
        "run dev kill --signal=SIGSTOP",
        "run dev kill --signal=SIGTERM",
        "run dev up --api=false",
        "run dev up --api=no",
        "run dev up --api=true",
        "run dev up --api=yes",
        "run import --ignore=collation",
        "run import --ignore=extension",
        "run import --ignore=locales",
    ],
};
const FOURTH: Unlisted = Unlisted {
    roles: &[],
    commands: &[],
    lines: &[
        "run backup restart --cluster=a1",
        "run backup restart a1",
        "run backup retention --cluster=a1",
        "run backup status --cluster=a1",
        "run backup status a1",
        "run backup verify --cluster=a1",
        "run backup verify a1",
        "run blue-green create --to=18",
        "run compute --own-group-only",
        "run dns rotate-ca finish",
        "run dns rotate-ca prepare",
        "run dns rotate-ca switch",
        "run export --cluster=a1",
        "run export a1",
        "run failover --cluster=a1",
        "run failover a1",
        "run global create --cluster=a1",
        "run import --ignore=identity",
        "run import --pg-version=18",
        "run operation list a1",
        "run replica list --cluster=a1",
        "run replica list a1",
        "run restore --cluster=a1",
        "run settings show --cluster=a1",
        "run snapshot create --cluster=a1",
        "run snapshot delete --cluster=a1",
        "run snapshot list --cluster=a1",
        "run snapshot list a1",
        "run status --cluster=a1",
        "run status a1",
        "run verify-volume --cluster=a1",
        "run verify-volume a1",
    ],
};
const FIFTH: Unlisted = Unlisted {
    roles: &[],
    commands: &["host command"],
    lines: &[
        "run access grant --cluster=a1",
        "run access grant --level=administer",
        "run access grant --level=operate",
        "run access-key create --level=administer",
        "run access-key create --level=operate",
        "run audit a1",
        "run blue-green switchback",
        "run insight --cluster=a1",
        "run insight a1",
    ],
};

/// What the help of a release does not show, including that of earlier releases.
pub fn unlisted(release: Release) -> &'static [&'static Unlisted] {
    match release {
        Release::V0_2 => &[&SECOND],
        Release::V0_3 => &[&FIRST, &SECOND, &THIRD],
        Release::V0_4 => &[&FIRST, &SECOND, &THIRD, &FOURTH],
        Release::V0_5 => &[&FIRST, &SECOND, &THIRD, &FOURTH, &FIFTH],
    }
}

/// Values to try for an option that does not accept the [`example`] of its placeholder.
const OTHER_VALUES: [&str; 14] = [
    "5m",
    "7d",
    "on",
    "18",
    "a1",
    "east,west",
    "127.0.0.1",
    "10.0.0.1,10.0.0.2,10.0.0.3",
    "west=127.0.0.1:1",
    "file:///backups",
    "2026-03-01T14:02:30Z",
    "0/16B3748",
    "0123456789abcdef0123456789abcdef",
    "0123456789abcdef0123456789abcdef=a1",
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
        "CLASS" => "db.t4g.medium",
        "DOMAIN" => "db.example.com",
        "FILE" | "DIR" | "IMAGES" => "file",
        "LEVEL" | "read|operate|administer" => "read",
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
fn option_lines(
    command: &str,
    entry: &str,
    is_role: bool,
    accepts: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut words = entry.split_whitespace();
    let name = words.next().unwrap_or_default();
    let placeholder = words.next().and_then(|word| between(word, "<", '>'));
    let values: Vec<Option<&str>> = match between(entry, "[possible values: ", ']') {
        Some(values) => values.split(", ").map(Some).collect(),
        None if placeholder == Some("on|off") => vec![Some("on"), Some("off")],
        None => vec![placeholder.map(example).map(|first| {
            let mut values = [first].into_iter().chain(OTHER_VALUES);
            values.find(|value| accepts(&format!("{command} --{name}={value}"))).unwrap_or(first)
        })],
    };
    let mut lines = Vec::new();
    for value in values {
        let suffix = value.map(|value| format!("={value}")).unwrap_or_default();
        lines.push(format!("run {command} --{name}{suffix}"));
        if is_role && name != "config" {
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
pub fn describe(build: &Build, unlisted: &[&Unlisted]) -> Result<String> {
    let dir = scratch()?;
    let mut lines = vec!["run --version".to_owned()];
    let hidden = unlisted.iter().flat_map(|part| part.commands);
    let mut commands = Vec::from_iter(hidden.chain(&[""]).map(|name| (*name).to_owned()));
    while let Some(command) = commands.pop() {
        let text = help(build, dir.path(), &command, "-h")?.unwrap_or_default();
        // The title is `Commands`, or that of a group, such as `Database commands`.
        let sections = text.split("\n\n").filter_map(|section| section.split_once(":\n"));
        let lists = sections.filter(|(title, _)| title.to_lowercase().ends_with("commands"));
        for line in lists.flat_map(|(_, list)| list.lines()) {
            let name = line.split_whitespace().next().filter(|name| *name != "help");
            commands.extend(name.map(|name| format!("{command} {name}").trim().to_owned()));
        }
        // Where help is long, an entry has several lines, and empty lines follow it.
        let options = text.split_once("Options:").map_or("", |(_, options)| options);
        let options = options.split("-h, --help").next().unwrap_or_default();
        let accepts = |words: &str| matches!(help(build, dir.path(), words, "-h"), Ok(Some(_)));
        let is_role = unlisted.iter().any(|part| part.roles.contains(&command.as_str()));
        for entry in options.split("\n      --").skip(1) {
            lines.extend(option_lines(&command, entry, is_role, accepts));
        }
        lines.push(format!("run {command}").trim().to_owned());
    }
    lines.extend(unlisted.iter().flat_map(|part| part.lines).map(|line| (*line).to_owned()));
    lines.sort();
    let refused = refused(build, dir.path(), &lines)?;
    ensure!(refused.is_empty(), "the release does not accept:\n{}", refused.join("\n"));
    Ok(lines.join("\n") + "\n")
}

/// The lines that do not hold. To save time, the different flags of a command are first tried together.
fn refused<'a>(build: &Build, dir: &Path, lines: &'a [String]) -> Result<Vec<&'a str>> {
    let mut together = BTreeMap::<&str, BTreeMap<&str, &str>>::new();
    let mut alone = Vec::new();
    for line in lines {
        match line.split_once(" --").filter(|_| line.starts_with("run ")) {
            Some((command, flag)) => {
                let name = flag.split('=').next().unwrap_or(flag);
                alone.extend(together.entry(command).or_default().insert(name, line));
            }
            None => alone.push(line),
        }
    }
    for (command, lines) in together {
        let flags: String = lines.values().map(|line| &line[command.len()..]).collect();
        if !holds(build, dir, &format!("{command}{flags}"))? {
            alone.extend(lines.values());
        }
    }
    let mut refused = Vec::new();
    for line in alone {
        if !holds(build, dir, line)? {
            refused.push(line);
        }
    }
    Ok(refused)
}

#[test]
fn released_commands_flags_and_config_keys_are_accepted() -> Result<()> {
    let (build, dir) = (Build::current(), scratch()?);
    let wrong = ["run nothing", "run node --nothing", "run node --az=", "config node nothing = 1"];
    let lines = Vec::from_iter(wrong.into_iter().chain(["run node --name=a1"]).map(str::to_owned));
    let found = refused(&build, dir.path(), &lines)?;
    ensure!(found.len() == wrong.len(), "only {found:?} fail, so this test shows nothing");
    let mut released = outputs::read("command-line.txt")?;
    for release in Release::ALL {
        released.extend(outputs::read(&release.file("command-line.txt"))?);
    }
    let released = Vec::from_iter(released);
    let broken = refused(&build, dir.path(), &released)?;
    ensure!(broken.is_empty(), "no longer accepted (keep an alias):\n{}", broken.join("\n"));
    Ok(())
}
