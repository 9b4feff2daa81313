//! Where MariaDB's programs are, and whether their version is supported.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

const DEBIAN: &str = "/usr/sbin/mariadbd";
/// Earlier releases log the creation of a tablespace, and write the log file, in ways that were not examined.
const PATCH_MIN: u32 = 18;
const ADVICE: &str = "install MariaDB 10.11 (Debian 12: `apt-get install mariadb-server-core \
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
    /// Of the server's file when its version was checked.
    checked: Option<(u64, i64)>,
}

impl Programs {
    /// Checks the version again if the server was replaced, as by a package upgrade, while the daemon ran.
    pub(crate) fn check_again(&self) -> anyhow::Result<()> {
        match stamp(&self.server) == self.checked {
            true => Ok(()),
            false => find(Some(&self.server)).map(drop),
        }
    }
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
    check_version(String::from_utf8_lossy(&answer.stdout).trim())?;
    let base = server.ancestors().nth(2).unwrap_or(Path::new("/")).to_owned();
    let places = ["bin", "scripts"].map(|folder| base.join(folder).join("mariadb-install-db"));
    let install = places.into_iter().find(|place| place.is_file());
    let missing = || format!("there is no mariadb-install-db in {}/bin; {ADVICE}", base.display());
    let install = install.with_context(missing)?;
    Ok(Programs { server, install, base, checked })
}

fn check_version(answer: &str) -> anyhow::Result<()> {
    let version = answer.split_once(" Ver ").and_then(|(_, rest)| rest.split(' ').next());
    let version = version.unwrap_or(answer);
    let patch = version.strip_prefix("10.11.").and_then(|rest| rest.split_once("-MariaDB"));
    let is_supported = patch.is_some_and(|(patch, build)| {
        patch.parse().is_ok_and(|patch: u32| patch >= PATCH_MIN) && !build.contains("debug")
    });
    ensure!(
        is_supported,
        "server version `{version}` is not supported: Sixfold needs a release build of MariaDB \
         10.11.{PATCH_MIN} or a later 10.11; {ADVICE}"
    );
    Ok(())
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
        install("11.8.3-MariaDB");
        assert!(programs.check_again().expect_err("too new").to_string().contains("11.8.3"));
    }

    #[test]
    fn only_recent_releases_of_10_11_are_supported() {
        let check =
            |version| check_version(&format!("mariadbd  Ver {version} for Linux on x86_64"));
        check("10.11.19-MariaDB-0+deb12u1").expect("supported");
        for version in ["10.11.6-MariaDB", "11.8.3-MariaDB", "8.4.0", "10.11.19-MariaDB-debug"] {
            assert!(check(version).expect_err(version).to_string().contains(version));
        }
    }
}
