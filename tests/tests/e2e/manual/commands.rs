//! Checks `sixfold` command lines against the binary's help. Only `sixfold help ...` is ever run.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context as _, Result};
use tests::cluster::sixfold_binary;

/// Options that the manual names by themselves, and that belong to other programs.
const OTHER_PROGRAMS: &[&str] = &[
    "--all-databases",
    "--endpoint-url",
    "--event-scheduler",
    "--get-server-public-key",
    "--gtid-mode",
    "--master-data",
    "--mysql-native-password",
    "--source-data",
    "--ssl-ca",
    "--ssl-verify-server-cert",
    "--system",
];

/// What a command's help lists.
#[derive(Clone)]
struct Usage {
    subcommands: Vec<String>,
    /// Each long option, and whether it takes a value.
    options: BTreeMap<String, bool>,
}

impl Usage {
    fn parse(help: &str) -> Self {
        let mut options = BTreeMap::new();
        let mut takes_value = false;
        for line in help.lines() {
            // An entry begins with `  -h, --help` or `      --name <NAME>`; its description is indented further.
            if let Some(entry) = line.get(6..).filter(|entry| entry.starts_with("--")) {
                let mut words = entry.split(' ');
                let name = words.next().unwrap_or_default().to_owned();
                takes_value = words.next().is_some_and(|word| word.starts_with('<'));
                options.insert(name, takes_value);
            }
            if let Some((_, aliases)) = line.split_once("[alias") {
                let names = aliases.split([' ', ',', ']']).filter(|word| word.starts_with("--"));
                options.extend(names.map(|name| (name.to_owned(), takes_value)));
            }
        }
        let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
        let lists = sections.filter(|(heading, _)| heading.to_lowercase().ends_with("commands:"));
        let entries = lists
            .flat_map(|(_, list)| list.lines())
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let subcommands =
            entries.filter(|name| !["", "help"].contains(name)).map(str::to_owned).collect();
        Self { subcommands, options }
    }
}

/// The usage of each command that was asked for; `None` if there is no such command.
#[derive(Default)]
pub struct Help(BTreeMap<String, Option<Usage>>);

impl Help {
    /// What is wrong with the `sixfold` commands in a line of code.
    pub fn check(&mut self, code: &str) -> Result<Vec<String>> {
        let mut faults = Vec::new();
        for arguments in invocations(code) {
            faults.extend(self.check_arguments(&arguments)?);
        }
        Ok(faults)
    }

    /// The same for inline code that leaves out the program: `cluster create --port`, or `--port` alone.
    pub fn check_short_form(&mut self, code: &str) -> Result<Vec<String>> {
        let words = words(code);
        let Some(first) = words.first().and_then(|word| word.split('=').next()) else {
            return Ok(Vec::new());
        };
        let is_option =
            first.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_alphabetic));
        if is_option && !OTHER_PROGRAMS.contains(&first) && !self.has_option("sixfold", first)? {
            return Ok(vec![format!("no command has the option `{first}`")]);
        }
        let root = self.usage("sixfold")?.context("`sixfold help` failed")?;
        if root.subcommands.iter().any(|name| name == first) {
            self.check_arguments(&words)
        } else {
            Ok(Vec::new())
        }
    }

    /// Whether the command or any below it has the option.
    fn has_option(&mut self, command: &str, option: &str) -> Result<bool> {
        let usage = self.usage(command)?.with_context(|| format!("`{command}` has no help"))?;
        let mut is_found = usage.options.contains_key(option);
        for name in usage.subcommands {
            is_found = is_found || self.has_option(&format!("{command} {name}"), option)?;
        }
        Ok(is_found)
    }

    fn check_arguments(&mut self, arguments: &[String]) -> Result<Vec<String>> {
        let mut command = "sixfold".to_owned();
        let mut usage = self.usage(&command)?.context("`sixfold help` failed")?;
        let mut faults = Vec::new();
        let mut words = arguments.iter().peekable();
        while let Some(word) = words.next() {
            if word.starts_with("--") {
                let name = word.split('=').next().unwrap_or_default();
                match usage.options.get(name) {
                    Some(true) if name == word => _ = words.next_if(|next| !next.starts_with("--")),
                    Some(_) => {}
                    None => {
                        faults.push(format!("`{command}` has no option `{name}`"));
                        // The next word may be its value or a subcommand.
                        usage.subcommands.clear();
                    }
                }
            } else if !usage.subcommands.is_empty() {
                // After a placeholder such as `COMMAND` or `...`, the command is unknown. A path means that the program
                // is an argument itself, of `install` for example.
                let is_name = word.starts_with(|letter: char| letter.is_ascii_lowercase());
                if !is_name || word.contains('/') || word == "help" {
                    break;
                }
                let Some(inner) = self.usage(&format!("{command} {word}"))? else {
                    faults.push(format!("`{command}` has no command `{word}`"));
                    break;
                };
                (command, usage) = (format!("{command} {word}"), inner);
            }
        }
        Ok(faults)
    }

    fn usage(&mut self, command: &str) -> Result<Option<Usage>> {
        if !self.0.contains_key(command) {
            let mut help = Command::new(sixfold_binary());
            help.arg("help").args(command.split(' ').skip(1)).env("NO_COLOR", "1");
            let output = help.output().context("cannot run sixfold; build the workspace first")?;
            let text = String::from_utf8(output.stdout)?;
            self.0.insert(command.to_owned(), output.status.success().then(|| Usage::parse(&text)));
        }
        Ok(self.0[command].clone())
    }
}

/// The arguments of each `sixfold` in a line, other than in a comment or as the value of an option.
fn invocations(line: &str) -> Vec<Vec<String>> {
    let code = line.split(" # ").next().filter(|code| !code.starts_with('#')).unwrap_or_default();
    let mut found = Vec::new();
    for (offset, name) in code.match_indices("sixfold ") {
        let before = &code[..offset];
        let begins_word = before.is_empty() || before.ends_with([' ', '(', '\'', '"']);
        let is_built = before.ends_with("release/") || before.ends_with("bin/");
        let previous = before.split_whitespace().next_back().unwrap_or_default();
        let is_value = previous.starts_with('-') && before.ends_with(' ');
        if is_built || (begins_word && !is_value) {
            found.push(words(&code[offset + name.len()..]));
        }
    }
    found
}

/// Splits a shell command into words, up to its end. What is in quotes becomes an underscore.
fn words(text: &str) -> Vec<String> {
    let mut plain = String::new();
    let mut quote = None;
    for letter in text.chars() {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => {
                quote = Some(letter);
                plain.push('_');
            }
            (None, '|' | ';' | '&' | '(' | ')' | '>') => break,
            (None, '[' | ']') => {}
            (None, _) => plain.push(letter),
        }
    }
    plain.split_whitespace().map(str::to_owned).collect()
}
