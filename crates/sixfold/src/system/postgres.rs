//! Where the stock server's programs and our preload library are.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};

use crate::output::say;

/// From this minor release on, PostgreSQL ignores a free space map entry past the relation's end.
const MINOR_MIN: u32 = 7;
/// Where Debian's packages for version 15 put the programs.
const DEBIAN: &str = "/usr/lib/postgresql/15/bin";

/// The directory of PostgreSQL 15's programs: the one given, else Debian's.
pub(crate) fn programs(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let dir = given.unwrap_or(Path::new(DEBIAN));
    let advice = "install it (Debian, Ubuntu: `apt-get install postgresql-15`) or set \
                  SIXFOLD_PG_BIN to the directory of its programs";
    if !["postgres", "initdb"].iter().all(|program| dir.join(program).is_file()) {
        bail!("PostgreSQL 15 (postgresql-15) was not found in {}; {advice}", dir.display());
    }
    let answer = Command::new(dir.join("postgres"))
        .arg("--version")
        .output()
        .with_context(|| format!("cannot run {}/postgres; {advice}", dir.display()))?;
    let version = String::from_utf8_lossy(&answer.stdout).trim().to_owned();
    if !version.starts_with("postgres (PostgreSQL) 15.") {
        bail!(
            "{} contains `{version}`, but PostgreSQL 15 (postgresql-15) is required; {advice}",
            dir.display()
        );
    }
    if let Some(warning) = too_old(&version) {
        // `dev up` has no log.
        match tracing::enabled!(tracing::Level::WARN) {
            true => tracing::warn!("{warning}"),
            false => say(&format!("warning: {warning}")),
        }
    }
    absolute(dir)
}

/// A warning if the output of `postgres --version` names a release before [`MINOR_MIN`].
fn too_old(version: &str) -> Option<String> {
    let mut digits = version.split_once(" 15.")?.1.split(|c: char| !c.is_ascii_digit());
    let minor: u32 = digits.next()?.parse().ok()?;
    (minor < MINOR_MIN).then(|| {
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
        let warning = too_old("postgres (PostgreSQL) 15.6 (Debian 15.6-0+deb12u1)").expect("old");
        assert!(warning.contains("15.6") && warning.contains("15.7"), "{warning}");
        for minor in ["7", "10 (Ubuntu 15.1-1)", "18-custom"] {
            assert_eq!(too_old(&format!("postgres (PostgreSQL) 15.{minor}")), None);
        }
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
