//! A new database: MariaDB's own installer makes it in a scratch directory, which is then copied into the volume.
//!
//! The manifest is written last. A volume without one is cleared and filled again.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, anyhow, ensure};
use innodb::page::{self, PAGE_BYTES};
use mysql_seam::Event;
use mywire::quote;
use registry::VolumeInfo;
use ring::rand::SystemRandom;

use crate::catalog::{Catalog, FORMAT, Manifest};
use crate::layout;
use crate::programs::Programs;
use crate::settings::Settings;
use crate::ship::Shipper;

/// What a new database begins with. It has no effect on an existing one.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct FirstAccount {
    /// The administrator's name; `root` by default.
    pub user: Option<String>,
    /// The result of `PASSWORD()`. Without one, the administrator can log in only from the server's own host.
    pub password_hash: Option<String>,
    /// An empty database to create.
    pub database: Option<String>,
}

impl FirstAccount {
    /// Checks the parts.
    ///
    /// # Errors
    /// When the server would refuse one.
    pub fn check(&self) -> anyhow::Result<()> {
        let is_hash = |text: &str| {
            let digits = text.strip_prefix('*').filter(|digits| digits.len() == 40);
            digits.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
        };
        ensure!(
            self.password_hash.as_deref().is_none_or(is_hash),
            "the password hash must be an asterisk and 40 hexadecimal digits, as PASSWORD() returns"
        );
        for name in self.user.iter().chain(&self.database) {
            ensure!(
                (1..=64).contains(&name.chars().count()) && !name.contains(char::is_control),
                "`{name}` is not a valid name for a user or a database; use 1 to 64 characters"
            );
        }
        let is_own =
            self.user.as_deref().is_some_and(|user| matches!(user, "sixfold" | "sixfold_replica"));
        ensure!(!is_own, "that user name is reserved for Sixfold; choose another");
        Ok(())
    }

    /// One statement a line.
    fn statements(&self) -> String {
        let user = quote(self.user.as_deref().unwrap_or("root"));
        let hash = quote(self.password_hash.as_deref().unwrap_or_default());
        let mut sql = "SET NAMES utf8mb4;\n\
                       DELETE FROM mysql.global_priv WHERE User = 'root';\n\
                       DELETE FROM mysql.proxies_priv;\n\
                       FLUSH PRIVILEGES;\n"
            .to_owned();
        let hosts = ["localhost"].into_iter().chain(self.password_hash.as_ref().map(|_| "%"));
        let mut add = |line: String| writeln!(sql, "{line};").expect("a String takes any text");
        for host in hosts {
            add(format!("CREATE USER {user}@'{host}' IDENTIFIED BY PASSWORD {hash}"));
            add(format!("GRANT ALL ON *.* TO {user}@'{host}' WITH GRANT OPTION"));
            add(format!(
                "INSERT INTO mysql.proxies_priv (User, Host, With_grant) VALUES ({user}, '{host}', 1)"
            ));
        }
        if let Some(database) = &self.database {
            add(format!("CREATE DATABASE {}", mywire::identifier(database)));
        }
        sql
    }
}

/// 32 random hexadecimal digits.
pub fn random_password() -> anyhow::Result<String> {
    Ok(format!("{:032x}", u128::from_le_bytes(random()?)))
}

pub fn random() -> anyhow::Result<[u8; 16]> {
    let bytes = ring::rand::generate(&SystemRandom::new());
    Ok(bytes.map_err(|_| anyhow!("the system has no random numbers"))?.expose())
}

/// Runs the installer below `dir`.
pub fn install(
    dir: &Path,
    programs: &Programs,
    settings: &Settings,
    account: &FirstAccount,
) -> anyhow::Result<()> {
    let scratch = dir.join(layout::INSTALLED);
    // volatile: a temporary directory, which a crash leaves to be deleted
    fs::remove_dir_all(&scratch).ok(); // creating it fails if this did
    fs::create_dir(&scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
    fs::write(scratch.join("account.sql"), account.statements())?;
    // The script splits some arguments at spaces, so all paths are relative.
    let output = Command::new(&programs.install)
        .current_dir(&scratch)
        .args(["--no-defaults", "--datadir=./data", "--tmpdir=.", "--extra-file=account.sql"])
        .arg(format!("--basedir={}", programs.base.display()))
        .args(["--skip-test-db", "--skip-name-resolve", "--auth-root-authentication-method=normal"])
        .args(settings.creation_arguments(programs.series()))
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", programs.install.display()))?;
    ensure!(
        output.status.success(),
        "mariadb-install-db failed ({}): {} (on Debian it needs mariadb-client-core too)",
        output.status,
        installer_messages(&output.stderr, &output.stdout)
    );
    Ok(())
}

/// The server's messages, then the script's own, on one line. The script's reason is followed by a page of advice.
fn installer_messages(stderr: &[u8], stdout: &[u8]) -> String {
    const SCRIPT_LINES: usize = 3;
    let (stderr, stdout) = (String::from_utf8_lossy(stderr), String::from_utf8_lossy(stdout));
    let has_text = |line: &&str| !line.trim().is_empty();
    let script = stdout.lines().filter(has_text).take(SCRIPT_LINES);
    stderr.lines().filter(has_text).chain(script).map(str::trim).collect::<Vec<_>>().join(" ")
}

/// Copies what [`install`] has made into the volume, and waits until it is durable.
pub fn import(
    dir: &Path,
    (volume, series): (&VolumeInfo, &str),
    shipper: &mut Shipper,
    stop: &dyn Fn() -> bool,
) -> anyhow::Result<()> {
    let scratch = dir.join(layout::INSTALLED);
    let data = scratch.join("data");
    shipper.append(|translator, catalog| {
        *catalog = Catalog::new(volume);
        translator.clear(catalog);
        for path in layout::list(&data)? {
            if path.ends_with(b"/") {
                translator.event(catalog, Event::MakeDirectory(&path))?;
                continue;
            }
            let bytes = fs::read(layout::path_in(&data, &path))?;
            if !layout::is_space(&path) {
                translator
                    .event(catalog, Event::Open { handle: 0, path: &path, is_empty: true })?;
                translator.event(catalog, Event::Write { handle: 0, at: 0, bytes: &bytes })?;
                continue;
            }
            let pages = bytes.chunks(PAGE_BYTES).zip(0..);
            for (content, number) in pages.filter(|(content, _)| !page::is_blank(content)) {
                let is_intact = page::is_sealed(content) && page::identity(content).page == number;
                ensure!(is_intact, "page {number} of the new {} is damaged", path.escape_ascii());
                translator.import_page(catalog, &path, content);
            }
        }
        let (extent_pages, replica_password) = (catalog.extent_pages(), random_password()?);
        let manifest = Manifest {
            format: FORMAT,
            extent_pages,
            replica_password,
            is_new_copy: false,
            is_import: false,
            has_no_binlog: false,
            stamp: None,
            series: Some(series.to_owned()),
        };
        translator.complete(catalog, manifest)
    })?;
    shipper.commit(stop)?;
    fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))
}

#[cfg(test)]
mod tests {
    use super::installer_messages;

    #[test]
    fn the_installers_reason_may_be_on_either_stream() {
        assert_eq!(installer_messages(b"", b"\nFATAL ERROR: no x\n\n"), "FATAL ERROR: no x");
        assert_eq!(installer_messages(b"full\n", b"a\nb\nc\nadvice\n"), "full a b c");
    }
}
