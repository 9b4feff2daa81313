//! Finds the installed programs of a PostgreSQL version.

use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use pgwal::Version;

use crate::server::imports;

const ADVICE: &str = "install postgresql-15, -16, -17 or -18, or set SIXFOLD_PG_BIN to the directory of their programs";
/// How long an unchanged program is not asked for its version again. One search asks dozens of times. It is short,
/// because what the program loads or runs may change too.
const ANSWER_KEPT_FOR: Duration = Duration::from_secs(2);

/// A release of a supported version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    /// The major version.
    pub version: Version,
    /// The minor release; zero for a beta.
    pub minor: u32,
}

impl Release {
    /// Parses the output of `postgres --version`.
    fn parse(output: &str) -> Option<Release> {
        let number = output.strip_prefix("postgres (PostgreSQL) ")?;
        let (major, rest) = leading_number(number)?;
        let minor = rest.strip_prefix('.').and_then(leading_number).map_or(0, |(minor, _)| minor);
        Some(Release { version: Version::from_major(major)?, minor })
    }
}

fn leading_number(text: &str) -> Option<(u32, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    Some((text.strip_suffix(rest)?.parse().ok()?, rest))
}

/// The environment variable that names the directory of this version's programs.
#[must_use]
pub fn variable(version: Version) -> String {
    format!("SIXFOLD_PG{version}_BIN")
}

/// The release of the programs in this directory.
///
/// # Errors
/// When they are missing, do not run, or are not of a supported version.
pub fn release(bin: &Path) -> anyhow::Result<Release> {
    /// The inode, and the time of its last change.
    type Stamp = Option<(u64, u64, i64, i64)>;
    static RECENT: Mutex<Vec<(Stamp, Instant, Release)>> = Mutex::new(Vec::new());
    ensure!(
        has_programs(bin),
        "PostgreSQL's programs were not found in {}, or this user cannot reach them; {ADVICE}",
        bin.display()
    );
    let file = bin.join("postgres").metadata().ok();
    let stamp = file.map(|file| (file.dev(), file.ino(), file.ctime(), file.ctime_nsec()));
    let recent = || RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent().retain(|(stamp, asked, _)| stamp.is_some() && asked.elapsed() < ANSWER_KEPT_FOR);
    if let Some((.., release)) = recent().iter().find(|(known, ..)| *known == stamp) {
        return Ok(*release);
    }
    ask_for_release(bin).inspect(|release| recent().push((stamp, Instant::now(), *release)))
}

fn ask_for_release(bin: &Path) -> anyhow::Result<Release> {
    let shown = bin.display();
    let answer = Command::new(bin.join("postgres"))
        .arg("--version")
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {shown}/postgres; {ADVICE}"))?;
    let output = if answer.status.success() { answer.stdout } else { answer.stderr };
    let output = String::from_utf8_lossy(&output);
    let output = output.trim();
    Release::parse(output).with_context(|| {
        format!(
            "{shown} contains `{output}`, but PostgreSQL 15, 16, 17 or 18 is required; {ADVICE}"
        )
    })
}

/// The absolute directory of this version's programs: `given` if it has them, else where they are installed.
///
/// # Errors
/// When they are not found, or the version's [`variable`] names a directory without them.
pub fn find(version: Version, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let given = given.filter(|bin| release(bin).is_ok());
    choose(Some(version), given).map(|(bin, _)| bin)
}

/// The programs to use, and their release. Without a `wanted` version they are the `given` ones, else those of the
/// oldest version that is installed.
///
/// # Errors
/// When `given` is unusable, or as [`find`].
pub fn choose(wanted: Option<Version>, given: Option<&Path>) -> anyhow::Result<(PathBuf, Release)> {
    let given = given.map(|bin| anyhow::Ok((bin.to_owned(), release(bin)?))).transpose()?;
    let given = given.filter(|(_, found)| wanted.is_none_or(|wanted| wanted == found.version));
    let (bin, release) = match (given, wanted) {
        (Some(given), _) => given,
        (None, Some(version)) => search(version)?,
        (None, None) => {
            let found = Version::ALL.iter().find_map(|version| search(*version).ok());
            found.map_or_else(|| search(Version::default()), Ok)?
        }
    };
    Ok((std::path::absolute(bin).context("cannot find the current directory")?, release))
}

/// The supported versions that are installed, oldest first.
#[must_use]
pub fn installed() -> Vec<Version> {
    let given = env::var_os("SIXFOLD_PG_BIN").map(PathBuf::from);
    let is_installed = |version: &Version| find(*version, given.as_deref()).is_ok();
    Version::ALL.iter().copied().filter(is_installed).collect()
}

/// Refuses a server that could read or write its files without the shim noticing (D121).
pub(crate) fn check_imports(bin: &Path, version: Version) -> anyhow::Result<()> {
    imports::check(&bin.join("postgres"), version)
}

fn has_programs(bin: &Path) -> bool {
    ["postgres", "initdb"].iter().all(|program| bin.join(program).is_file())
}

fn search(version: Version) -> anyhow::Result<(PathBuf, Release)> {
    let variable = variable(version);
    if let Some(bin) = env::var_os(&variable).filter(|bin| !bin.is_empty()).map(PathBuf::from) {
        let found = release(&bin).with_context(|| format!("{variable} is wrong"))?;
        let (shown, other) = (bin.display(), found.version);
        ensure!(other == version, "{variable} names {shown}, which contains PostgreSQL {other}");
        return Ok((bin, found));
    }
    let is_this = |bin: PathBuf| {
        let found = release(&bin).ok().filter(|found| found.version == version)?;
        Some((bin, found))
    };
    places(version).into_iter().find_map(is_this).ok_or_else(|| {
        anyhow!(
            "PostgreSQL {version} was not found; install it (`apt-get install postgresql-{version}`, \
             `dnf install postgresql{version}-server` or conda-forge's postgresql={version}), or set \
             {variable} to the directory of its programs"
        )
    })
}

/// Where packages put the programs: Debian's and PGDG's, the Makefile's, a conda environment's, and any other.
fn places(version: Version) -> Vec<PathBuf> {
    let mut places = vec![
        PathBuf::from(format!("/usr/lib/postgresql/{version}/bin")),
        PathBuf::from(format!("/usr/pgsql-{version}/bin")),
        PathBuf::from(format!("/opt/sixfold/pg{version}/bin")),
    ];
    let program = env::current_exe().unwrap_or_default();
    places.extend(program.ancestors().nth(2).map(|target| target.join(format!("pg{version}/bin"))));
    places.extend(env::var_os("CONDA_PREFIX").map(|prefix| Path::new(&prefix).join("bin")));
    let path = env::var_os("PATH").unwrap_or_default();
    places.extend(env::split_paths(&path).filter(|bin| bin.is_absolute()));
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_read_whatever_the_packager_appends() {
        let parse = |text| Release::parse(&format!("postgres (PostgreSQL) {text}"));
        let release = |version, minor| Some(Release { version, minor });
        assert_eq!(parse("15.10 (Ubuntu 15.1-1)"), release(Version::V15, 10));
        assert_eq!(parse("17.2-custom"), release(Version::V17, 2));
        assert_eq!(parse("18beta1"), release(Version::V18, 0));
        assert_eq!([parse("14.3"), parse("150.1"), parse("é"), parse("")], [None; 4]);
    }

    #[test]
    fn a_replaced_program_is_asked_again_at_once() -> anyhow::Result<()> {
        let bin = tempfile::tempdir()?;
        for minor in [7, 8] {
            // By another process: a program that this one has open for writing cannot run.
            let install = format!(
                "printf '#!/bin/sh\\necho \"postgres (PostgreSQL) 15.{minor}\"' > new; chmod +x new; mv new postgres; touch initdb"
            );
            assert!(
                Command::new("sh").args(["-ec", &install]).current_dir(&bin).status()?.success()
            );
            assert_eq!([release(bin.path())?.minor, release(bin.path())?.minor], [minor; 2]);
        }
        Ok(())
    }

    #[test]
    fn the_shim_and_the_daemon_agree_on_tablespace_directories() {
        for version in Version::ALL {
            let of_shim = seam::name::tablespace_directory(version.major());
            assert_eq!(of_shim, version.tablespace_directory());
        }
    }
}
