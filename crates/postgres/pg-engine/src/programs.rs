//! Where the stock server's programs are, and which parameters they accept.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use compute::activation::{find_library, library_directory};
use compute::server::conf::{format_line, parse_line, unquoted};
use compute::server::minors;
use compute::server::programs::{self, Release};
use pgwal::Version;
use registry::{EngineVersion, Parameters};

use system::say;

/// From this minor release on, PostgreSQL 15 ignores a free space map entry past the relation's end.
const MINOR_MIN: u32 = 7;
/// The parameters that list libraries, each with the directory of `$libdir` to which it confines a bare name.
const PRELOADS: [(&str, Option<&str>); 3] = [
    ("shared_preload_libraries", None),
    ("session_preload_libraries", None),
    ("local_preload_libraries", Some("plugins")),
];
/// Enough for two swapped letters.
const TYPO_BYTES_MAX: usize = 2;

/// `SIXFOLD_PG_BIN`.
pub(crate) fn from_environment() -> Option<PathBuf> {
    std::env::var_os("SIXFOLD_PG_BIN").map(PathBuf::from)
}

/// The directory of PostgreSQL's programs: the one given, else that of the `wanted` or the oldest installed version.
pub(crate) fn choose(wanted: Option<Version>, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let (dir, release) = programs::choose(wanted, given)?;
    if let Some(warning) = too_old(release).or_else(|| too_new(release)) {
        // `dev up` has no log.
        if tracing::enabled!(tracing::Level::WARN) {
            tracing::warn!("{warning}");
        } else {
            say(&format!("warning: {warning}"));
        }
    }
    Ok(dir)
}

/// The programs of a cluster's version on this machine.
pub(crate) fn of_version(engine: &EngineVersion) -> anyhow::Result<PathBuf> {
    let version =
        engine.version.parse().ok().with_context(|| format!("{engine} is not supported"))?;
    programs::find(version, from_environment().as_deref())
}

pub(crate) fn releases() -> Vec<(String, String)> {
    let given = from_environment();
    let release_of = |version| {
        let release = programs::release(&programs::find(version, given.as_deref()).ok()?).ok()?;
        Some((format!("postgresql {version}"), minors::name(release)))
    };
    programs::installed().into_iter().filter_map(release_of).collect()
}

/// Has PostgreSQL parse the settings. With `-C` it prints one and exits, before it loads a library or opens a file
/// other than its configuration. They are in a file, since every user of the host can read a command line.
pub(crate) fn check_settings(programs: &Path, all: &Parameters) -> anyhow::Result<()> {
    // volatile: only for this one check
    let mut file = tempfile::NamedTempFile::with_prefix("sixfold-settings-")?;
    for (name, value) in all {
        let line = format_line(name, unquoted(value));
        // An `include` would print any file in its error.
        let is_name = parse_line(&line).is_some_and(|(read, _)| {
            read.eq_ignore_ascii_case(name.trim())
                && !["include", "include_dir", "include_if_exists"].contains(&&*read)
        });
        anyhow::ensure!(is_name, "`{name:.80}` is not the name of a parameter; use underscores");
        file.write_all(line.as_bytes()).context("cannot write a temporary file")?;
    }
    let (mut command, path) =
        (Command::new(programs.join("postgres")), file.path().display().to_string());
    command.args(["-C", "port", "-D", "/proc/self", &format!("--config-file={path}")]).env_clear();
    let output = command.stdin(Stdio::null()).output().context("cannot run postgres")?;
    if !output.status.success() {
        // Without an environment, its messages are not translated.
        let (said, place) =
            (String::from_utf8_lossy(&output.stderr), format!(" in file \"{path}\""));
        let lines = said.lines().map(|line| line.split_once(":  ").map_or(line, |of| of.1));
        let lines = lines.map(|line| line.split(&place).next().unwrap_or(line));
        let reasons = Vec::from_iter(
            lines.filter(|line| !line.contains(&path) && !line.contains("/proc/self/")),
        );
        bail!("{}", if reasons.is_empty() { said.trim().to_owned() } else { reasons.join(". ") });
    }
    Ok(())
}

/// Without one of these libraries, the server does not start or takes no session.
pub(crate) fn check_libraries(engine: &EngineVersion, all: &Parameters) -> anyhow::Result<()> {
    let value = |name| all.get(name).map(|value| value.trim_matches('\''));
    let search_path = value("dynamic_library_path").unwrap_or("$libdir");
    let mut missing = Vec::new();
    for (parameter, directory) in PRELOADS {
        let Some(list) = value(parameter) else { continue };
        let Some(libdir) = library_directory(&of_version(engine)?) else { break };
        for name in list.split(',').map(|name| name.trim().trim_matches('"')) {
            let path = match directory {
                Some(directory) if !name.contains('/') => format!("$libdir/{directory}/{name}"),
                _ => name.to_owned(),
            };
            if !name.is_empty() && find_library(&path, &libdir, search_path).is_none() {
                let hint = similar_library(name, &libdir.join(directory.unwrap_or_default()))
                    .map(|similar| format!(" (did you mean `{similar}`?)"))
                    .unwrap_or_default();
                missing.push(format!(
                    "{parameter}: the library `{path:.80}` is not installed for {engine}{hint}"
                ));
            }
        }
    }
    anyhow::ensure!(missing.is_empty(), "{}", missing.join("; "));
    Ok(())
}

/// The library in this directory whose name is nearest, if a typing mistake can explain the difference.
fn similar_library(name: &str, directory: &Path) -> Option<String> {
    let files = std::fs::read_dir(directory).ok()?.flatten();
    let installed =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".so")?.to_owned()));
    let (difference, nearest) =
        installed.map(|other| (differing_bytes(name, &other), other)).min()?;
    (1..=TYPO_BYTES_MAX).contains(&difference).then_some(nearest)
}

/// The length of the longer name without the beginning and the end that both share.
fn differing_bytes(one: &str, other: &str) -> usize {
    let start = one.bytes().zip(other.bytes()).take_while(|(left, right)| left == right).count();
    let from_end = one.bytes().skip(start).rev().zip(other.bytes().skip(start).rev());
    one.len().max(other.len()) - start - from_end.take_while(|(left, right)| left == right).count()
}

/// A warning for a release before 15.[`MINOR_MIN`].
fn too_old(Release { version, minor }: Release) -> Option<String> {
    (version == Version::V15 && minor < MINOR_MIN).then(|| {
        format!("PostgreSQL 15.{minor} is older than 15.{MINOR_MIN} and trusts stale free space maps, so inserts can fail after a failover; upgrade to the latest 15.x")
    })
}

/// A warning for a release after the checked ones.
fn too_new(release: Release) -> Option<String> {
    minors::is_unchecked(release).then(|| {
        format!("PostgreSQL {} is newer than any release that this Sixfold was checked with; update Sixfold", minors::name(release))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_before_15_7_gets_a_warning() {
        let warning = too_old(Release { version: Version::V15, minor: 6 }).expect("old");
        assert!(warning.contains("15.6") && warning.contains("15.7"), "{warning}");
        assert_eq!(too_old(Release { version: Version::V15, minor: 7 }), None);
        assert_eq!(too_old(Release { version: Version::V18, minor: 0 }), None);
    }

    #[test]
    fn a_refused_setting_is_named_without_the_file_that_it_was_checked_in() -> anyhow::Result<()> {
        let programs = choose(None, from_environment().as_deref())?;
        let check = |name: &str, value: &str| {
            check_settings(&programs, &[(name.into(), value.into())].into())
        };
        for (name, value) in [("app.key", "it's \\ #"), ("Work_Mem", "'9MB'")] {
            check(name, value)?;
        }
        for (name, value) in [
            ("work_mme", "1"),
            ("work_mem", "x"),
            ("INCLUDE", "/dev/null"),
            ("a=1\nb", "1"),
            ("work-mem", "64"),
        ] {
            let refusal = check(name, value).expect_err(name).to_string();
            assert!(refusal.contains(name) && !refusal.contains(" file "), "{refusal}");
        }
        Ok(())
    }

    #[test]
    fn each_missing_library_is_named_with_a_similar_one() -> anyhow::Result<()> {
        let release = programs::release(&choose(None, from_environment().as_deref())?)?;
        let engine =
            EngineVersion { name: "postgresql".to_owned(), version: release.version.to_string() };
        let check =
            |name: &str, list: &str| check_libraries(&engine, &[(name.into(), list.into())].into());
        check("shared_preload_libraries", "'plpgsql, \"$libdir/plpgsql\"'")?;
        check("local_preload_libraries", "")?;
        let no_hint = format!("for {engine}");
        for (name, list, end) in [
            ("shared_preload_libraries", "nowhere, plpgsq", " (did you mean `plpgsql`?)"),
            ("session_preload_libraries", "plgpsql", " (did you mean `plpgsql`?)"),
            ("session_preload_libraries", "nowhere", no_hint.as_str()),
            ("local_preload_libraries", "plpgsql", no_hint.as_str()),
        ] {
            let said = check(name, list).expect_err(list).to_string();
            assert!(said.starts_with(name) && said.ends_with(end), "{said}");
            assert!(list.split(", ").all(|library| said.contains(library)), "{said}");
        }
        Ok(())
    }

    #[test]
    fn a_missing_server_is_named_with_what_to_do() {
        let error = choose(None, Some(Path::new("/nonexistent"))).expect_err("absent").to_string();
        assert!(
            error.contains("/nonexistent") && error.contains("install postgresql-15"),
            "{error}"
        );
    }
}
