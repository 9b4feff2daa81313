//! The parser of `postmaster.opts`, in which a server records its command line at each start (rule M11).
//!
//! The file has the program's path and then each argument in double quotes. Nothing is escaped, so a value may itself contain
//! the separator `" "`, as an `archive_command` often does. The server takes nothing but options, so a separator ends a value
//! only if a valid option follows. A value that contains a separator and then a valid option is cut there.

const SEPARATOR: &str = "\" \"";
/// The options without a value, and those with one, in any supported version. `--NAME=VALUE` is the option `-`.
const FLAGS: &str = "bEeFijlnOPsT";
const WITH_VALUE: &str = "BCcDdfhkNprStW-";
/// Options that stand for a setting, with its value unless the option has one.
const SHORTHANDS: [(char, &str, Option<&str>); 16] = [
    ('B', "shared_buffers", None),
    ('E', "log_statement", Some("all")),
    ('e', "datestyle", Some("euro")),
    ('F', "fsync", Some("off")),
    ('h', "listen_addresses", None),
    ('i', "listen_addresses", Some("*")),
    ('k', "unix_socket_directories", None),
    ('l', "ssl", Some("on")),
    ('N', "max_connections", None),
    ('O', "allow_system_table_mods", Some("on")),
    ('P', "ignore_system_indexes", Some("on")),
    ('p', "port", None),
    ('S', "work_mem", None),
    ('s', "log_statement_stats", Some("on")),
    ('T', "send_abort_for_crash", Some("on")),
    ('W', "post_auth_delay", None),
];
/// What `-f` turns off and `-t` turns on, by the start of their values.
const SWITCHES: [(char, &str, &str); 11] = [
    ('f', "b", "enable_bitmapscan"),
    ('f', "h", "enable_hashjoin"),
    ('f', "i", "enable_indexscan"),
    ('f', "m", "enable_mergejoin"),
    ('f', "n", "enable_nestloop"),
    ('f', "o", "enable_indexonlyscan"),
    ('f', "s", "enable_seqscan"),
    ('f', "t", "enable_tidscan"),
    ('t', "e", "log_executor_stats"),
    ('t', "pa", "log_parser_stats"),
    ('t', "pl", "log_planner_stats"),
];
/// What `-d` sets beside `log_min_messages`, each from a level on.
const DEBUG_LEVELS: [(u8, &str, &str); 6] = [
    (1, "log_connections", "on"),
    (1, "log_disconnections", "on"),
    (2, "log_statement", "all"),
    (3, "debug_print_parse", "on"),
    (4, "debug_print_plan", "on"),
    (5, "debug_print_rewritten", "on"),
];
/// Old names that the server still takes.
const RENAMED: [(&str, &str); 2] =
    [("sort_mem", "work_mem"), ("vacuum_mem", "maintenance_work_mem")];

/// What a server was started with.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    /// Each name once, in lower case, with its last value.
    pub settings: Vec<(String, String)>,
    /// `-D`: the data directory, or one with only the configuration.
    pub directory: Option<String>,
    /// `-b`: `pg_upgrade` started the server.
    pub is_binary_upgrade: bool,
}

impl CommandLine {
    /// `None` if no server writes such a file.
    #[must_use]
    pub fn parse(file: &str) -> Option<CommandLine> {
        let (line, mut parsed) = (file.strip_suffix('\n')?, CommandLine::default());
        let Some(start) = line.find(" \"") else { return Some(parsed) };
        // A last argument `--` ends the options.
        let arguments = &line[start..];
        let arguments = arguments.strip_suffix(" \"--\"").unwrap_or(arguments);
        if arguments.is_empty() {
            return Some(parsed);
        }
        let mut rest = Some(arguments.strip_prefix(" \"")?.strip_suffix('"')?);
        while let Some(text) = rest {
            let Start { flags, option, tail } = Start::of(text)?;
            flags.chars().for_each(|flag| parsed.apply(flag, ""));
            let Some(option) = option else {
                rest = tail.strip_prefix(SEPARATOR);
                continue;
            };
            // Separators may overlap, so every quote is tried.
            let next = tail.match_indices('"').find_map(|(at, _)| {
                let after = tail[at..].strip_prefix(SEPARATOR)?;
                Start::of(after).map(|_| (at, after))
            });
            parsed.apply(option, &tail[..next.map_or(tail.len(), |(at, _)| at)]);
            rest = next.map(|(_, after)| after);
        }
        Some(parsed)
    }

    /// The value of a setting.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn set(&mut self, name: &str, value: &str) {
        self.settings.retain(|(known, _)| known != name);
        self.settings.push((name.to_owned(), value.to_owned()));
    }

    fn apply(&mut self, option: char, value: &str) {
        if let Some((_, name, fixed)) = SHORTHANDS.iter().find(|(known, ..)| *known == option) {
            self.set(name, fixed.unwrap_or(value));
        }
        match option {
            'b' => self.is_binary_upgrade = true,
            'D' => self.directory = Some(value.to_owned()),
            'c' | '-' => {
                if let Some((name, value)) = assignment(value) {
                    self.set(&name, value);
                }
            }
            'f' | 't' => {
                if let Some(name) = switch(option, value) {
                    self.set(name, if option == 't' { "on" } else { "off" });
                }
            }
            'd' => self.set_debug_level(value),
            _ => {}
        }
    }

    fn set_debug_level(&mut self, value: &str) {
        let digits = value.trim_start().trim_start_matches('+');
        let digits = digits.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
        let level: u8 = digits.parse().unwrap_or(0);
        let least = if level == 0 { "notice".to_owned() } else { format!("debug{level}") };
        self.set("log_min_messages", &least);
        for (_, name, value) in DEBUG_LEVELS.iter().filter(|(from, ..)| *from <= level) {
            self.set(name, value);
        }
    }
}

/// The start of an argument: any flags, and then at most one option with a value.
struct Start<'a> {
    flags: &'a str,
    option: Option<char>,
    /// The rest of the line, from the option's value on if there is one.
    tail: &'a str,
}

impl<'a> Start<'a> {
    /// `None` if a server would refuse the argument with which this text begins.
    fn of(text: &'a str) -> Option<Start<'a>> {
        let letters = text.strip_prefix('-')?;
        let tail = letters.trim_start_matches(|letter| FLAGS.contains(letter));
        let flags = &letters[..letters.len() - tail.len()];
        if tail.is_empty() || tail.starts_with(SEPARATOR) {
            return (!flags.is_empty()).then_some(Start { flags, option: None, tail });
        }
        let option = tail.chars().next().filter(|letter| WITH_VALUE.contains(*letter))?;
        let attached = Some(&tail[1..]).filter(|attached| !attached.is_empty())?;
        let tail = attached.strip_prefix(SEPARATOR).unwrap_or(attached);
        let is_valid = match option {
            'c' | '-' => assignment(tail).is_some(),
            'f' | 't' => switch(option, tail).is_some(),
            _ => true,
        };
        is_valid.then_some(Start { flags, option: Some(option), tail })
    }
}

/// Splits `NAME=VALUE`. The name becomes that of a configuration file, and is never one of its directives.
fn assignment(text: &str) -> Option<(String, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || "_-.$".contains(c));
    let name = text[..text.len() - rest.len()].replace('-', "_").to_ascii_lowercase();
    if ["", "include", "include_dir", "include_if_exists"].contains(&name.as_str()) {
        return None;
    }
    let renamed = RENAMED.iter().find(|(old, _)| *old == name).map(|(_, new)| (*new).to_owned());
    Some((renamed.unwrap_or(name), rest.strip_prefix('=')?))
}

fn switch(option: char, value: &str) -> Option<&'static str> {
    let mut all = SWITCHES.into_iter();
    all.find(|(known, start, _)| *known == option && value.starts_with(start))
        .map(|(.., name)| name)
}
