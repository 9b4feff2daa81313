//! Where MariaDB's programs are, and whether their version is supported.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use registry::EngineVersion;

const DEBIAN: &str = "/usr/sbin/mariadbd";
/// Each supported series, oldest first, and its first supported release. Earlier ones log the creation of a tablespace,
/// and write the log file, in ways that were not examined.
const SERIES: [(&str, u32); 2] = [("10.11", 18), ("11.8", 9)];
const VARIABLE: &str = "SIXFOLD_MARIADBD";
const ADVICE: &str = "install MariaDB 10.11 or 11.8 (Debian 12 or 13: `apt-get install mariadb-server-core \
                      mariadb-client-core`), or set SIXFOLD_MARIADBD to its mariadbd";

/// A supported installation.
#[derive(Clone, Debug)]
pub struct Programs {
    /// `mariadbd`.
    pub server: PathBuf,
    /// `mariadb-install-db`.
    pub(crate) install: PathBuf,
    /// The directory above both.
    pub(crate) base: PathBuf,
    series: &'static str,
    patch: u32,
    /// Of the server's file when its version was checked.
    checked: Option<(u64, i64)>,
}

impl Programs {
    /// The release series, such as `10.11`.
    #[must_use]
    pub fn series(&self) -> &'static str {
        self.series
    }

    /// The release, such as `10.11.18`.
    #[must_use]
    pub fn release(&self) -> String {
        format!("{}.{}", self.series, self.patch)
    }

    /// How the control plane records a volume of this series.
    #[must_use]
    pub fn engine(&self) -> EngineVersion {
        EngineVersion::new("mysql", self.series)
    }

    /// A client program of this installation, such as `mariadb-dump`.
    ///
    /// # Errors
    /// When it is not installed.
    pub fn tool(&self, name: &str) -> anyhow::Result<Command> {
        let path = self.base.join("bin").join(name);
        ensure!(path.is_file(), "{} is missing; on Debian, install mariadb-client", path.display());
        let mut command = Command::new(path);
        command.env_remove("MYSQL_HOST").env_remove("MARIADB_HOST");
        Ok(command)
    }

    pub(crate) fn was_replaced(&self) -> bool {
        stamp(&self.server) != self.checked
    }

    /// Checks the server again if it was replaced, as by a package upgrade, while the daemon ran.
    pub(crate) fn check_again(&self) -> anyhow::Result<()> {
        if !self.was_replaced() {
            return Ok(());
        }
        let now = find(Some(&self.server))?;
        ensure!(
            now.series == self.series,
            "{} is now MariaDB {}, and the volume needs {}; see `sixfold volume upgrade --help`",
            self.server.display(),
            now.release(),
            self.series
        );
        Ok(())
    }
}

/// The names of the supported series, oldest first.
pub fn supported() -> impl Iterator<Item = &'static str> {
    SERIES.into_iter().map(|(series, _)| series)
}

/// The installation that `SIXFOLD_MARIADBD` names, else Debian's, else that of any series.
///
/// # Errors
/// When there is none; the message says what to install.
pub fn preferred() -> anyhow::Result<Programs> {
    match std::env::var_os(VARIABLE) {
        Some(given) => find(Some(Path::new(&given))),
        None => find(None)
            .or_else(|error| supported().find_map(|series| of_series(series).ok()).ok_or(error)),
    }
}

/// The installation of a series: where its own variable says, or in one of the usual places.
///
/// # Errors
/// When there is none; the message says what to install.
pub fn of_series(series: &str) -> anyhow::Result<Programs> {
    ensure!(
        supported().any(|known| known == series),
        "MariaDB {series} is not supported; use 10.11 or 11.8"
    );
    let variable = format!("{VARIABLE}_{}", series.replace('.', "_"));
    if let Some(given) = std::env::var_os(&variable) {
        let found = find(Some(Path::new(&given)))?;
        ensure!(found.series == series, "{variable} names MariaDB {}", found.release());
        return Ok(found);
    }
    let given =
        std::env::var_os(VARIABLE).map(|given| find(Some(Path::new(&given)))).transpose()?;
    let usual = [DEBIAN.to_owned(), format!("/opt/sixfold/mariadb-{series}{DEBIAN}")];
    let mut found =
        given.into_iter().chain(usual.iter().filter_map(|place| find(Some(Path::new(place))).ok()));
    found.find(|found| found.series == series).with_context(|| {
        format!("no supported release of MariaDB {series} is installed; install one, and set {variable} to its mariadbd")
    })
}

fn stamp(file: &Path) -> Option<(u64, i64)> {
    file.metadata().ok().map(|found| (found.ino(), found.ctime()))
}

/// The installation that `given` belongs to, else Debian's.
///
/// # Errors
/// When a program is missing or the version is not supported; the message says what to install.
pub fn find(given: Option<&Path>) -> anyhow::Result<Programs> {
    let server = std::path::absolute(given.unwrap_or(Path::new(DEBIAN)))?;
    let checked = stamp(&server);
    let answer = Command::new(&server).args(["--no-defaults", "--version"]).output();
    let answer = answer.with_context(|| format!("cannot run {}; {ADVICE}", server.display()))?;
    let (series, patch) = check_version(String::from_utf8_lossy(&answer.stdout).trim())?;
    crate::imports::check(&server)?;
    let base = server.ancestors().nth(2).unwrap_or(Path::new("/")).to_owned();
    let places = ["bin", "scripts"].map(|folder| base.join(folder).join("mariadb-install-db"));
    let install = places.into_iter().find(|place| place.is_file());
    let missing = || format!("there is no mariadb-install-db in {}/bin; {ADVICE}", base.display());
    let install = install.with_context(missing)?;
    Ok(Programs { server, install, base, series, patch, checked })
}

fn check_version(answer: &str) -> anyhow::Result<(&'static str, u32)> {
    let version = answer.split_once(" Ver ").and_then(|(_, rest)| rest.split(' ').next());
    let version = version.unwrap_or(answer);
    let supported = SERIES.into_iter().find_map(|(series, first)| {
        let (patch, build) =
            version.strip_prefix(series)?.strip_prefix('.')?.split_once("-MariaDB")?;
        let patch =
            patch.parse().ok().filter(|patch| *patch >= first && !build.contains("debug"))?;
        Some((series, patch))
    });
    supported.with_context(|| {
        let releases = SERIES.map(|(series, first)| format!("{series}.{first}")).join(" or ");
        format!(
            "server version `{version}` is not supported: Sixfold needs a release build of MariaDB \
             {releases}, or a later one of those series; {ADVICE}"
        )
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_server_that_is_replaced_is_checked_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let server = dir.path().join("bin/mariadbd");
        std::fs::create_dir(dir.path().join("bin")).expect("created");
        std::fs::write(dir.path().join("bin/mariadb-install-db"), "").expect("written");
        let install = |version: &str| {
            let new = dir.path().join("new");
            std::fs::write(&new, format!("#!/bin/sh\necho mariadbd Ver {version}"))
                .expect("written");
            std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o755)).expect("set");
            std::fs::rename(new, &server).expect("renamed");
        };
        install("10.11.19-MariaDB");
        let programs = find(Some(&server)).expect("supported");
        programs.check_again().expect("unchanged");
        install("11.8.9-MariaDB");
        assert!(programs.check_again().expect_err("too new").to_string().contains("11.8.9"));
    }

    #[test]
    fn only_recent_releases_of_two_series_are_supported() {
        let check =
            |version| check_version(&format!("mariadbd  Ver {version} for Linux on x86_64"));
        check("10.11.19-MariaDB-0+deb12u1").expect("supported");
        assert_eq!(check("11.8.10-MariaDB").expect("supported"), ("11.8", 10));
        for version in ["10.11.6-MariaDB", "11.8.3-MariaDB", "8.4.0", "10.11.19-MariaDB-debug"] {
            assert!(check(version).expect_err(version).to_string().contains(version));
        }
    }
}
