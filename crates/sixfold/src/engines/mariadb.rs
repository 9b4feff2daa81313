//! Where MariaDB and its preload library are, and what a new MySQL database begins with.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};

use crate::commands::compute::args::Tuning;

const SHIM: &str = "libsixfold_mysql_shim.so";

/// The installation that `SIXFOLD_MARIADBD` names, else Debian's.
pub(crate) fn find() -> anyhow::Result<mysql::programs::Programs> {
    mysql::programs::find(std::env::var_os("SIXFOLD_MARIADBD").as_deref().map(Path::new))
}

/// The installed release, such as `10.11.18`, if it is supported.
pub(crate) fn release() -> Option<String> {
    let printed = Command::new(find().ok()?.server).args(["--no-defaults", "--version"]).output();
    let printed = String::from_utf8(printed.ok()?.stdout).ok()?;
    Some(printed.split_once(" Ver ")?.1.split('-').next()?.to_owned())
}

/// Checks the options, the installation and the environment. Returns the daemon's options and the preload library.
pub(crate) fn prepare(tuning: &Tuning) -> anyhow::Result<(mysql::Options, PathBuf)> {
    for (name, value) in &tuning.set {
        mysql::settings::check(name, value)?;
    }
    if tuning.locale.is_some() || tuning.encoding.is_some() || tuning.icu_locale.is_some() {
        bail!(
            "--locale, --encoding and --icu-locale are for PostgreSQL; use --set \
             character_set_server=NAME or --set collation_server=NAME"
        );
    }
    let of_postgresql = [
        ("--pg-version", tuning.pg_version.is_some()),
        ("--data-checksums", tuning.data_checksums.is_some()),
        ("--write-forwarding", tuning.write_forwarding == Some(true)),
    ];
    for (option, is_given) in of_postgresql {
        ensure!(!is_given, "{option} is not available for MySQL; remove the option");
    }
    ensure!(tuning.cache_limit.is_none(), "--cache-limit is for PostgreSQL; use --cache-size");
    let mut options = mysql::Options::new(find()?);
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let password = variable("SIXFOLD_MYSQL_PASSWORD").map(|text| mywire::password_hash(&text));
    options.account.password_hash = variable("SIXFOLD_MYSQL_PASSWORD_HASH").or(password);
    options.account.user = variable("SIXFOLD_MYSQL_USER");
    options.account.database = variable("SIXFOLD_MYSQL_DATABASE");
    options.account.check()?;
    Ok((options, shim()?))
}

fn shim() -> anyhow::Result<PathBuf> {
    let given = std::env::var_os("SIXFOLD_MYSQL_SHIM");
    if given.is_none()
        && let Some(embedded) = super::embedded::library(SHIM)?
    {
        return Ok(embedded);
    }
    let path = match given {
        Some(path) => std::path::absolute(path).context("cannot find the current directory")?,
        None => std::env::current_exe()
            .context("cannot locate the sixfold executable")?
            .with_file_name(SHIM),
    };
    ensure!(
        path.is_file(),
        "the preload library {} is missing; build it (`cargo build -p sixfold-mysql-shim`, with \
         --release for a release build) or set SIXFOLD_MYSQL_SHIM to its path",
        path.display()
    );
    Ok(path)
}
