//! A service's options from a file: `sixfold node --config FILE`. A key is an option's name without its leading
//! dashes, so files and command lines share one list of options and one validation. The command line wins.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{ArgAction, Command, CommandFactory as _, FromArgMatches as _, Parser as _};
use input::abbreviate;
use installation::host::config_file::{MESSAGE_BYTES_MAX, plain, read};
use toml::Value;

use crate::cli::Cli;

/// Commands that take their options from a file. For the others, `--config` selects a cluster.
const ROLES: &[&str] = &["node", "compute", "control", "router", "dns", "agent", "api"];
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
    (2..given.len()).find_map(|at| match given[at].as_bytes().strip_prefix(b"--config")? {
        [] => given.get(at + 1).map(PathBuf::from),
        value => value.strip_prefix(b"=").map(|path| OsStr::from_bytes(path).into()),
    })
}

/// What clap says of an error, without advice.
fn gist(error: &clap::Error) -> String {
    let text = error.to_string();
    let first = text.split("\n\n").next().unwrap_or_default();
    abbreviate(first.trim_start_matches("error: "), MESSAGE_BYTES_MAX).into_owned()
}

/// The file's keys as options of a command line.
fn options(role: &Command, file: &Path) -> Result<Vec<OsString>, String> {
    let name = file.display();
    let mut options = Vec::new();
    for (key, value) in &read(file)? {
        let known = role.get_arguments().find(|option| option.get_long() == Some(key.as_str()));
        let known = known.filter(|option| !option.is_hide_set() && key != "config");
        let known = known.ok_or_else(|| {
            let (role, key) = (role.get_name(), abbreviate(key, 80));
            format!("{name}: there is no option `{key}`; `sixfold {role} --help` lists them")
        })?;
        let given =
            option(key, known.get_action(), value).ok_or_else(|| match known.get_action() {
                ArgAction::SetTrue => format!("{name}: `{key}` must be true or false"),
                _ => format!("{name}: `{key}` cannot be a {}", value.type_str()),
            })?;
        options.extend(given.into_iter().map(OsString::from));
    }
    Ok(options)
}

/// One key as it is on a command line; `None` if the option takes no such value.
fn option(key: &str, action: &ArgAction, value: &Value) -> Option<Vec<String>> {
    match (action, value) {
        (ArgAction::SetTrue, _) => match plain(value)?.trim().to_ascii_lowercase().as_str() {
            "true" | "on" | "yes" | "1" => Some(vec![format!("--{key}")]),
            "false" | "off" | "no" | "0" => Some(Vec::new()),
            _ => None,
        },
        (ArgAction::Append, Value::Table(table)) => pairs(&format!("--{key}="), table),
        // One option per element, which may contain commas.
        (ArgAction::Append, Value::Array(all)) => {
            all.iter().map(|one| Some(format!("--{key}={}", plain(one)?))).collect()
        }
        _ => Some(vec![format!("--{key}={}", plain(value)?)]),
    }
}

/// `NAME=VALUE` of each entry, after a prefix. TOML reads `auto_explain.log_analyze` as a nested table.
fn pairs(prefix: &str, table: &toml::Table) -> Option<Vec<String>> {
    let entry = |(name, value): (&String, &Value)| match value {
        Value::Table(nested) => pairs(&format!("{prefix}{name}."), nested),
        _ => Some(vec![format!("{prefix}{name}={}", plain(value)?)]),
    };
    Some(table.iter().map(entry).collect::<Option<Vec<_>>>()?.concat())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::cli::Command as Role;
    use crate::commands::router::args::RouterArgs;

    /// A command line, FILE being a file with this in it.
    fn with(text: impl AsRef<[u8]>, line: &str) -> Result<Cli, String> {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(text.as_ref()).expect("written");
        let path = file.path().to_str().expect("plain");
        let line = line.replace("FILE", path);
        parse(line.split(' ').map(OsString::from).collect())
            .map_err(|error| error.to_string().replace(path, "FILE"))
    }

    fn router(text: impl AsRef<[u8]>, line: &str) -> RouterArgs {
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
    fn keys_values_and_encodings_may_be_as_people_write_them() {
        let text = "control = 'http://[::1]:7300/'\r\nWriter = ':5432'\r\nlag_limit = '1.5s'\r\n\
                    hold = '500ms'\r\nreader_or_writer = 'on'\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let files: [Vec<u8>; 4] =
            [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
        for file in files {
            let args = router(file, "sixfold router --config FILE");
            assert_eq!(
                (&*args.control, args.writer.as_deref()),
                ("[::1]:7300", Some("0.0.0.0:5432"))
            );
            assert_eq!((args.lag_limit.as_millis(), args.hold.as_millis()), (1500, 500));
            assert!(args.reader_or_writer);
        }
    }

    #[test]
    fn an_extensions_setting_keeps_its_dot_and_underscores() {
        let text = "name = 'db1'\ncontrol = 'x'\ndir = 'd'\naz = 'us-east-1a'\ncache_size = '8Gi'\n\
                    [set]\nauto_explain.log_analyze = true";
        let cli = with(text, "sixfold compute --config FILE").expect("valid");
        let Role::Compute(args) = cli.command else { panic!("another command") };
        assert_eq!(args.tuning.set, [("auto_explain.log_analyze".into(), "true".into())]);
        assert_eq!((args.az.as_str(), args.tuning.cache_size), ("us-east-1a", Some(8 << 30)));
    }

    #[test]
    fn an_error_does_not_repeat_a_huge_file() {
        let long = "x".repeat(500_000);
        for text in
            [format!("name = '{long}'"), format!("{long} = 1"), long.clone(), long.repeat(3)]
        {
            let error = with(text, "sixfold node --config FILE").expect_err("invalid");
            assert!(error.len() < 2000, "{} bytes", error.len());
        }
    }

    #[test]
    fn settings_are_a_table_or_a_list() {
        let instance = "name = 'db1'\ncontrol = 'x'\ndir = 'd'\n";
        for set in ["[set]\na = 1\nb = 'x,y'", "set = ['a=1', 'b=x,y']"] {
            let cli = with(format!("{instance}{set}"), "sixfold compute --config FILE");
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
            ("scrub-interval = 5m", "quotes around sizes and durations"),
            ("log_retain = 1\nlog-retain = 2", "FILE: `log-retain` is set twice"),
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
