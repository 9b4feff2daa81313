//! A new database: the server's own installer makes it in a scratch directory, which is then copied into the volume.
//!
//! The manifest is written last. A volume without one is cleared and filled again.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, anyhow, ensure};
use innodb::page::{self, PAGE_BYTES};
use mysql_seam::Event;
use registry::VolumeInfo;
use ring::rand::SystemRandom;

use crate::catalog::{Catalog, Manifest};
use crate::dialect::{self, Dialect};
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
    /// The password as the server stores it. Without one, the administrator can log in only from the server's own host.
    pub password_hash: Option<String>,
    /// An empty database to create.
    pub database: Option<String>,
}

impl FirstAccount {
    /// Checks the parts for MariaDB.
    ///
    /// # Errors
    /// When the server would refuse one.
    pub fn check(&self) -> anyhow::Result<()> {
        self.check_for("10.11")
    }

    /// The same for the server of this series.
    #[doc(hidden)]
    pub fn check_for(&self, series: &str) -> anyhow::Result<()> {
        let sql = &dialect::of_version(series).sql;
        ensure!(
            self.password_hash.as_deref().is_none_or(sql.is_password_hash),
            "the password hash must be {}",
            sql.password_hash_form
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
    fn statements(&self, dialect: &Dialect) -> String {
        let (user, hash) = (self.user.as_deref().unwrap_or("root"), self.password_hash.as_deref());
        let hosts = ["localhost"].into_iter().chain(hash.map(|_| "%"));
        let accounts = hosts
            .map(|host| (dialect.sql.first_administrator)(user, host, hash.unwrap_or_default()));
        let database = self
            .database
            .iter()
            .map(|name| format!("CREATE DATABASE {};\n", mywire::identifier(name)));
        format!(
            "SET NAMES utf8mb4;\n{}{}",
            dialect.sql.remove_first_accounts,
            accounts.chain(database).collect::<String>()
        )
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
    let statements = std::path::absolute(scratch.join("account.sql"))?;
    fs::write(&statements, account.statements(programs.dialect()))?;
    let program = programs.install.as_ref().unwrap_or(&programs.server);
    let mut command = Command::new(program);
    command.arg("--no-defaults");
    let advice = if programs.install.is_some() {
        // The script splits some arguments at spaces, so all paths are relative.
        command.args([
            "--datadir=./data",
            "--tmpdir=.",
            "--extra-file=account.sql",
            "--skip-test-db",
        ]);
        command.args(["--skip-name-resolve", "--auth-root-authentication-method=normal"]);
        " (on Debian it needs mariadb-client-core too)"
    } else {
        command.args(["--initialize-insecure", "--secure-file-priv=NULL", "--tmpdir=.."]);
        command
            .arg("--datadir")
            .arg(statements.with_file_name("data"))
            .arg("--init-file")
            .arg(&statements);
        ""
    };
    let output = command
        .current_dir(&scratch)
        .arg(format!("--basedir={}", programs.base.display()))
        .args(settings.creation_arguments(programs.series()))
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(
        output.status.success(),
        "{} failed ({}): {}{advice}",
        program.file_name().unwrap_or_default().display(),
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
    volume: &VolumeInfo,
    series: &str,
    settings: &Settings,
    shipper: &mut Shipper,
    stop: &dyn Fn() -> bool,
) -> anyhow::Result<()> {
    let scratch = dir.join(layout::INSTALLED);
    let (data, dialect) = (scratch.join("data"), dialect::of_version(series));
    let flavor = dialect.flavor;
    shipper.append(|translator, catalog| {
        *catalog = Catalog::new(volume);
        catalog.flavor = flavor;
        translator.clear(catalog);
        for path in layout::list(&data, flavor)? {
            if path.ends_with(b"/") {
                translator.event(catalog, Event::MakeDirectory(&path))?;
                continue;
            }
            let bytes = fs::read(layout::path_in(&data, &path))?;
            if !layout::is_space(flavor, &path) {
                translator
                    .event(catalog, Event::Open { handle: 0, path: &path, is_empty: true })?;
                translator.event(catalog, Event::Write { handle: 0, at: 0, bytes: &bytes })?;
                continue;
            }
            let pages = bytes.chunks(PAGE_BYTES).zip(0..);
            for (content, number) in pages.filter(|(content, _)| !page::is_blank(content)) {
                let is_intact = flavor.is_sealed(content) && page::identity(content).page == number;
                ensure!(is_intact, "page {number} of the new {} is damaged", path.escape_ascii());
                translator.import_page(catalog, &path, content);
            }
        }
        let (extent_pages, replica_password) = (catalog.extent_pages(), random_password()?);
        let manifest = Manifest {
            format: dialect.format,
            permanent: dialect
                .options
                .permanent
                .and_then(|name| settings.get(name))
                .map(str::to_owned),
            extent_pages,
            replica_password,
            is_new_copy: false,
            is_import: false,
            has_no_binlog: false,
            has_inherited_switch: false,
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
