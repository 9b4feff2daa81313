//! Where MariaDB's or MySQL's programs are, and whether their version is supported.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use registry::EngineVersion;

use crate::dialect::{self, Dialect, MARIADB};

/// A supported installation.
#[derive(Clone, Debug)]
pub struct Programs {
    /// `mariadbd` or `mysqld`.
    pub server: PathBuf,
    /// The script that makes a new database, unless the server does that itself.
    pub(crate) install: Option<PathBuf>,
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

    /// `MariaDB` or `MySQL`.
    #[doc(hidden)]
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.dialect().name
    }

    pub(crate) fn dialect(&self) -> &'static Dialect {
        dialect::of_version(self.series)
    }

    /// The command-line client, set to use TLS without checking the certificate.
    #[doc(hidden)]
    pub fn client(&self) -> anyhow::Result<Command> {
        let (name, options) = self.dialect().distribution.client;
        let mut client = self.tool(name)?;
        client.arg("--no-defaults").args(options);
        Ok(client)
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
        ensure!(
            path.is_file(),
            "{} is missing; on Debian, install {}-client",
            path.display(),
            self.dialect().distribution.client.0
        );
        let mut command = Command::new(path);
        command.env_remove("MYSQL_HOST").env_remove("MARIADB_HOST");
        Ok(command)
    }

    pub(crate) fn was_replaced(&self) -> bool {
        stamp(&self.server) != self.checked
    }

    /// The installation as it is now.
    pub(crate) fn again(&self) -> anyhow::Result<Programs> {
        inspect(self.dialect(), &self.server)
    }

    /// Checks the server again if it was replaced, as by a package upgrade, while the daemon ran.
    pub(crate) fn check_again(&self) -> anyhow::Result<()> {
        if !self.was_replaced() {
            return Ok(());
        }
        let now = self.again()?;
        ensure!(
            now.series == self.series,
            "{} is now {} {}, and the volume needs {}; see `sixfold volume upgrade --help`",
            self.server.display(),
            now.name(),
            now.release(),
            self.series
        );
        Ok(())
    }
}

fn series_of(dialect: &Dialect) -> [&'static str; 2] {
    dialect.distribution.series.map(|(series, _)| series)
}

/// The names of MariaDB's supported series, oldest first.
pub fn supported() -> impl Iterator<Item = &'static str> {
    series_of(MARIADB).into_iter()
}

/// Those, and then MySQL's.
#[doc(hidden)]
pub fn all_series() -> impl Iterator<Item = &'static str> {
    dialect::ALL.into_iter().flat_map(series_of)
}

/// The installation of MariaDB that `SIXFOLD_MARIADBD` names, else Debian's, else that of any series. MySQL is used only
/// when one of its series is asked for.
///
/// # Errors
/// When there is none; the message says what to install.
pub fn preferred() -> anyhow::Result<Programs> {
    match std::env::var_os(MARIADB.distribution.variable) {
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
    let dialect = dialect::of_version(series);
    let (name, distribution) = (dialect.name, &dialect.distribution);
    ensure!(
        all_series().any(|known| known == series),
        "{name} {series} is not supported; use 10.11 or 11.8 for MariaDB, and 8.4 or 9.7 for MySQL"
    );
    let variable = format!("{}_{}", distribution.variable, series.replace('.', "_"));
    if let Some(given) = std::env::var_os(&variable) {
        let found = inspect(dialect, Path::new(&given))?;
        ensure!(found.series == series, "{variable} names {name} {}", found.release());
        return Ok(found);
    }
    let given = std::env::var_os(distribution.variable)
        .map(|given| inspect(dialect, Path::new(&given)))
        .transpose()?;
    let usual =
        distribution.places.iter().map(|place| PathBuf::from(place.replace("SERIES", series)));
    let usual =
        usual.filter(|place| place.exists()).filter_map(|place| inspect(dialect, &place).ok());
    given.into_iter().chain(usual).find(|found| found.series == series).with_context(|| {
        let program = distribution.places[0].rsplit('/').next().unwrap_or_default();
        format!("no supported release of {name} {series} is installed; install one, and set {variable} to its {program}")
    })
}

fn stamp(file: &Path) -> Option<(u64, i64)> {
    file.metadata().ok().map(|found| (found.ino(), found.ctime()))
}

/// The installation of MariaDB that `given` belongs to, else Debian's.
///
/// # Errors
/// When a program is missing or the version is not supported; the message says what to install.
pub fn find(given: Option<&Path>) -> anyhow::Result<Programs> {
    inspect(MARIADB, given.unwrap_or(Path::new(MARIADB.distribution.places[0])))
}

fn inspect(dialect: &Dialect, server: &Path) -> anyhow::Result<Programs> {
    let (server, advice) = (std::path::absolute(server)?, dialect.distribution.advice);
    let checked = stamp(&server);
    let answer = Command::new(&server).args(["--no-defaults", "--version"]).output();
    let answer = answer.with_context(|| format!("cannot run {}; {advice}", server.display()))?;
    let (series, patch) = check_version(dialect, String::from_utf8_lossy(&answer.stdout).trim())?;
    crate::imports::check(&server, dialect.distribution.imports)?;
    let base = server.ancestors().nth(2).unwrap_or(Path::new("/")).to_owned();
    let installer = |name: &str| {
        let places = ["bin", "scripts"].map(|folder| base.join(folder).join(name));
        let missing = || format!("there is no {name} in {}/bin; {advice}", base.display());
        places.into_iter().find(|place| place.is_file()).with_context(missing)
    };
    let install = dialect.distribution.installer.map(installer).transpose()?;
    Ok(Programs { server, install, base, series, patch, checked })
}

fn check_version(dialect: &Dialect, answer: &str) -> anyhow::Result<(&'static str, u32)> {
    // The line begins with the program's path.
    let line = answer.split_once(" Ver ").map_or(answer, |(_, rest)| rest);
    let (distribution, version) = (&dialect.distribution, line.split(' ').next().unwrap_or(line));
    let supported = distribution.series.into_iter().find_map(|(series, first)| {
        let patch = version.strip_prefix(series)?.strip_prefix('.')?.split('-').next()?;
        Some((series, patch.parse().ok().filter(|patch| *patch >= first)?))
    });
    supported.filter(|_| (distribution.is_release_build)(line)).with_context(|| {
        let releases =
            distribution.series.map(|(series, first)| format!("{series}.{first}")).join(" or ");
        format!(
            "server version `{version}` is not supported: Sixfold needs a release build of {} \
             {releases}, or a later one of those series; {}",
            dialect.name, distribution.advice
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
    fn asking_for_mysql_never_gives_another_server() {
        let check = |line: &str| {
            check_version(dialect::of_version("8.4"), &format!("/usr/sbin/mysqld  Ver {line}"))
        };
        assert_eq!(
            check("8.4.2 for Linux on x86_64 (conda-forge)").expect("supported"),
            ("8.4", 2)
        );
        assert_eq!(check("9.7.4-2 for Linux on x86_64 ((Debian))").expect("supported"), ("9.7", 4));
        for line in [
            "10.11.19-MariaDB",
            "8.0.40",
            "8.4.0",
            "9.6.0",
            "8.4.3-debug",
            "8.4.3-3 for Linux (Percona Server)",
        ] {
            check(line).expect_err(line);
        }
    }

    #[test]
    fn only_recent_releases_of_two_series_are_supported() {
        let check = |version| {
            check_version(MARIADB, &format!("mariadbd  Ver {version} for Linux on x86_64"))
        };
        check("10.11.19-MariaDB-0+deb12u1").expect("supported");
        assert_eq!(check("11.8.10-MariaDB").expect("supported"), ("11.8", 10));
        for version in ["10.11.6-MariaDB", "11.8.3-MariaDB", "8.4.0", "10.11.19-MariaDB-debug"] {
            assert!(check(version).expect_err(version).to_string().contains(version));
        }
    }
}
