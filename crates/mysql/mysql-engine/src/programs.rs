//! Where the server and its preload library are, and what a new MySQL database begins with.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use engine::library::Library;
use engine::{Launch, LaunchOptions};
use mysql::programs::{Programs, all_series, of_series, preferred};

const LIBRARY: Library = Library { package: "sixfold-mysql-shim", variable: "SIXFOLD_MYSQL_SHIM" };

/// An installation of each series that this host has.
pub(crate) fn installed() -> impl Iterator<Item = Programs> {
    all_series().filter_map(|series| of_series(series).ok())
}

/// Checks the options, the installation and the environment.
pub(crate) fn prepare(given: &LaunchOptions) -> anyhow::Result<Launch> {
    for (name, value) in &given.parameters {
        mysql::settings::check_for(given.version.as_deref().unwrap_or_default(), name, value)?;
    }
    if given.locale.is_some() || given.encoding.is_some() || given.icu_locale.is_some() {
        bail!(
            "--locale, --encoding and --icu-locale are for PostgreSQL; use --set \
             character_set_server=NAME or --set collation_server=NAME"
        );
    }
    let of_postgresql = [
        ("--data-checksums", given.data_checksums.is_some()),
        ("--write-forwarding", given.write_forwarding),
    ];
    for (option, is_given) in of_postgresql {
        ensure!(!is_given, "{option} is not available for MySQL; remove the option");
    }
    ensure!(given.cache_limit.is_none(), "--cache-limit is for PostgreSQL; use --cache-size");
    let mut options =
        mysql::Options::new(given.version.as_deref().map_or_else(preferred, of_series)?);
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let password = variable("SIXFOLD_MYSQL_PASSWORD")
        .map(|text| agent::password_verifier(&options.programs.engine(), &text));
    options.account.password_hash = variable("SIXFOLD_MYSQL_PASSWORD_HASH").or(password);
    options.account.user = variable("SIXFOLD_MYSQL_USER");
    options.account.database = variable("SIXFOLD_MYSQL_DATABASE");
    options.account.check_for(options.programs.series())?;
    Ok(Launch::new(PathBuf::new(), LIBRARY.find(None)?, move |config| mysql::run(config, &options)))
}
