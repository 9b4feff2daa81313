//! A role's options from a file: `sixfold node --config FILE`. A key is an option's name without its dashes, so
//! there is one list of options, and one check of what they are given. The command line wins.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{ArgAction, Command, CommandFactory as _, FromArgMatches as _, Parser as _};
use toml::Value;

use crate::cli::Cli;

/// Commands that take a file of options. What others call `--config` names a cluster.
const ROLES: [&str; 4] = ["node", "compute", "control", "router"];

/// Reads the command line, and the file that it names.
///
/// # Errors
/// What is wrong with either; clap prints it and knows the exit status.
pub(crate) fn parse(given: Vec<OsString>) -> Result<Cli, clap::Error> {
    let Some(file) = named(&given) else { return Cli::try_parse_from(given) };
    let mut command = Cli::command().args_override_self(true);
    let role = given.get(1).and_then(|role| command.find_subcommand(role));
    let options = role.map_or(Ok(Vec::new()), |role| options(role, &file));
    let options = options.map_err(|why| command.error(ErrorKind::InvalidValue, why))?;
    let (role, own) = given.split_at(2.min(given.len()));
    let all = [role, &options, own].concat();
    let parsed = command.try_get_matches_from_mut(all).and_then(|all| Cli::from_arg_matches(&all));
    parsed.map_err(|error| match error.use_stderr() {
        // It names the option, not where it was given.
        true => command.error(error.kind(), format!("{} (with {})", gist(&error), file.display())),
        false => error,
    })
}

/// The file that a role is to take options from.
fn named(given: &[OsString]) -> Option<PathBuf> {
    let text = |at: usize| given.get(at)?.to_str();
    // `node list` and the like are no roles.
    if !ROLES.contains(&text(1)?) || !text(2)?.starts_with('-') {
        return None;
    }
    (2..given.len()).find_map(|at| match text(at)?.strip_prefix("--config")? {
        "" => given.get(at + 1).map(PathBuf::from),
        value => value.strip_prefix('=').map(PathBuf::from),
    })
}

/// What clap says of an error, without advice.
fn gist(error: &clap::Error) -> String {
    let text = error.to_string();
    let first = text.split("\n\n").next().unwrap_or_default();
    first.trim_start_matches("error: ").to_owned()
}

/// The file's keys as options of a command line.
fn options(role: &Command, file: &Path) -> Result<Vec<OsString>, String> {
    let name = file.display();
    let text = std::fs::read_to_string(file).map_err(|why| format!("cannot read {name}: {why}"))?;
    let table: toml::Table = text.parse().map_err(|why| format!("{name} is not TOML: {why}"))?;
    let mut options = Vec::new();
    for (key, value) in &table {
        let known = role.get_arguments().find(|option| option.get_long() == Some(key.as_str()));
        let known = known.filter(|option| !option.is_hide_set() && key != "config");
        let known = known.ok_or_else(|| {
            let role = role.get_name();
            format!("{name}: there is no option `{key}`; `sixfold {role} --help` lists them")
        })?;
        let given = option(key, known.get_action(), value);
        let given =
            given.ok_or_else(|| format!("{name}: `{key}` cannot be a {}", value.type_str()))?;
        options.extend(given.into_iter().map(OsString::from));
    }
    Ok(options)
}

/// One key as it is on a command line; none when such a value is none there.
fn option(key: &str, action: &ArgAction, value: &Value) -> Option<Vec<String>> {
    match (action, value) {
        (ArgAction::SetTrue, Value::Boolean(wanted)) => {
            Some(wanted.then(|| format!("--{key}")).into_iter().collect())
        }
        (ArgAction::Append, Value::Table(pairs)) => {
            let pair = |(name, value): (&String, &Value)| {
                Some(format!("--{key}={name}={}", plain(value)?))
            };
            pairs.iter().map(pair).collect()
        }
        // Each element once more: one may have commas in it.
        (ArgAction::Append, Value::Array(all)) => {
            all.iter().map(|one| Some(format!("--{key}={}", plain(one)?))).collect()
        }
        _ => Some(vec![format!("--{key}={}", plain(value)?)]),
    }
}

/// A value as it is written on a command line; a list has commas there.
pub(crate) fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(yes) => Some(yes.to_string()),
        Value::Array(list) => Some(list.iter().map(plain).collect::<Option<Vec<_>>>()?.join(",")),
        Value::Table(_) | Value::Datetime(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::cli::Command as Role;
    use crate::commands::router::args::RouterArgs;

    /// A command line, FILE being a file with this in it.
    fn with(text: &str, line: &str) -> Result<Cli, String> {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(text.as_bytes()).expect("written");
        let path = file.path().to_str().expect("plain");
        let line = line.replace("FILE", path);
        parse(line.split(' ').map(OsString::from).collect())
            .map_err(|error| error.to_string().replace(path, "FILE"))
    }

    fn router(text: &str, line: &str) -> RouterArgs {
        match with(text, line).expect("valid").command {
            Role::Router(args) => args,
            _ => panic!("another command"),
        }
    }

    const ROUTER: &str = r#"
        control = ["10.0.0.1:7300", "10.0.0.2:7300"]
        writer = "0.0.0.0:5432"
        lag-limit = 50
        reader-or-writer = true
        custom = { "0.0.0.0:5440" = ["a", "b"], "0.0.0.0:5441" = "c" }"#;

    #[test]
    fn a_key_is_an_option_and_the_command_line_wins() {
        let args = router(ROUTER, "sixfold router --config FILE");
        assert_eq!(args.control, "10.0.0.1:7300,10.0.0.2:7300");
        assert_eq!((args.lag_limit.as_millis(), args.reader_or_writer), (50, true));
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let custom = [("0.0.0.0:5440", &["a", "b"][..]), ("0.0.0.0:5441", &["c"])];
        let custom = custom.map(|(at, of)| (at.to_owned(), names(of)));
        assert_eq!(args.custom, custom);

        let args = router(ROUTER, "sixfold router --lag-limit 70 --config=FILE --writer 1:1");
        assert_eq!((args.lag_limit.as_millis(), args.writer.as_deref()), (70, Some("1:1")));
        assert!(
            !router(
                "control = 'x'\nreader-or-writer = false",
                "sixfold router --writer 1:1 --config FILE"
            )
            .reader_or_writer
        );
    }

    #[test]
    fn settings_are_a_table_or_a_list() {
        let instance = "name = 'db1'\ncontrol = 'x'\ndir = 'd'\n";
        for set in ["[set]\na = 1\nb = 'x,y'", "set = ['a=1', 'b=x,y']"] {
            let cli = with(&format!("{instance}{set}"), "sixfold compute --config FILE");
            let Role::Compute(args) = cli.expect("valid").command else {
                panic!("another command")
            };
            let [a, b] = &args.tuning.set[..] else { panic!("{:?}", args.tuning.set) };
            assert_eq!((a.1.as_str(), b.1.as_str()), ("1", "x,y"));
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_the_file() {
        let node = "name = 'a1'\naz = 'a'\nlisten = 'x:1'\ncontrol = 'y'\n";
        for (text, says) in [
            ("nmae = 'a1'", "FILE: there is no option `nmae`"),
            ("supervisor = 1", "FILE: there is no option `supervisor`"),
            ("config = 'x'", "FILE: there is no option `config`"),
            ("name = { a = 1 }", "FILE: `name` cannot be"),
            ("name = ", "FILE is not TOML"),
            ("name = 'A1'", "invalid value 'A1' for '--name <NAME>'"),
            ("name = 'A1'", "(with FILE)"),
            (node, "--dir <DIR>"),
        ] {
            let error = with(text, "sixfold node --config FILE").expect_err(text);
            assert!(error.contains(says), "{text}: {error}");
        }
        assert!(
            with("", "sixfold node --config /nowhere")
                .expect_err("absent")
                .contains("cannot read /nowhere")
        );
        assert!(with(node, "sixfold node --config FILE --dir d").is_ok());
        assert!(with("", "sixfold node list --config FILE").is_ok(), "a cluster's file");
    }
}
