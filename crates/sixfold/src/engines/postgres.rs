//! Where the stock server's programs and our preload library are, and what those programs accept.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use compute::server::programs::{self, Release};
use pgwal::Version;
use registry::{EngineVersion, Parameters};

use crate::output::say;

/// From this minor release on, PostgreSQL 15 ignores a free space map entry past the relation's end.
const MINOR_MIN: u32 = 7;

/// The directory of PostgreSQL's programs: the one given, else that of the oldest supported version that is installed.
pub(crate) fn programs(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    programs_for(None, given)
}

/// As [`programs()`], but those of the `wanted` version if there is one.
pub(crate) fn programs_for(
    wanted: Option<Version>,
    given: Option<&Path>,
) -> anyhow::Result<PathBuf> {
    let (dir, release) = programs::choose(wanted, given)?;
    if let Some(warning) = too_old(release) {
        // `dev up` has no log.
        match tracing::enabled!(tracing::Level::WARN) {
            true => tracing::warn!("{warning}"),
            false => say(&format!("warning: {warning}")),
        }
    }
    Ok(dir)
}

/// The programs of a cluster's version on this machine.
pub(crate) fn programs_of(engine: &EngineVersion) -> anyhow::Result<PathBuf> {
    let version =
        engine.version.parse().ok().with_context(|| format!("{engine} is not supported"))?;
    programs::find(version, std::env::var_os("SIXFOLD_PG_BIN").as_deref().map(Path::new))
}

/// Has PostgreSQL parse the settings. With `-C` it prints one and exits, before it loads a library or opens a file
/// other than its configuration.
pub(crate) fn check_settings(programs: &Path, all: &Parameters) -> anyhow::Result<()> {
    let mut command = Command::new(programs.join("postgres"));
    command.args(["-C", "port", "-D", "/proc/self", "--config-file=/dev/null"]).env_clear();
    for (name, value) in all {
        // Quotes as in a configuration file are accepted.
        let value =
            value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(value);
        command.arg("-c").arg(format!("{name}={value}"));
    }
    let output = command.stdin(Stdio::null()).output().context("cannot run postgres")?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<&str> =
            said.lines().map(|line| line.split_once(":  ").map_or(line, |of| of.1)).collect();
        bail!("{}", lines.join(". "));
    }
    Ok(())
}

/// A warning for a release before 15.[`MINOR_MIN`].
fn too_old(Release { version, minor }: Release) -> Option<String> {
    (version == Version::V15 && minor < MINOR_MIN).then(|| {
        format!("PostgreSQL 15.{minor} is older than 15.{MINOR_MIN} and trusts stale free space maps, so inserts can fail after a failover; upgrade to the latest 15.x")
    })
}

/// An instance changes its working directory before it uses these paths.
fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(path).context("cannot find the current directory")
}

/// The preload library: the one given, else the one in this program or beside it.
pub(crate) fn shim(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    if given.is_none()
        && let Some(path) = super::embedded::library("libsixfold_shim.so")?
    {
        return Ok(path);
    }
    let beside = || {
        let program = std::env::current_exe().context("cannot locate the sixfold executable")?;
        Ok::<_, anyhow::Error>(program.with_file_name("libsixfold_shim.so"))
    };
    let path = given.map_or_else(beside, |path| Ok(path.to_owned()))?;
    if !path.is_file() {
        bail!(
            "the preload library {} is missing; build it (`cargo build -p sixfold-shim`, with \
             --release for a release build) or set SIXFOLD_SHIM to its path",
            path.display()
        );
    }
    absolute(&path)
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
    fn a_relative_path_is_made_absolute() {
        assert!(shim(Some(Path::new("Cargo.toml"))).expect("a file").is_absolute());
    }

    #[test]
    fn a_missing_server_or_library_is_named_with_what_to_do() {
        let error = programs(Some(Path::new("/nonexistent"))).expect_err("absent").to_string();
        assert!(
            error.contains("/nonexistent") && error.contains("install postgresql-15"),
            "{error}"
        );
        let error = shim(Some(Path::new("/nonexistent.so"))).expect_err("absent").to_string();
        assert!(error.contains("SIXFOLD_SHIM"), "{error}");
    }
}
