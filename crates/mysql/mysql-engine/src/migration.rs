//! `Migration` for MariaDB and MySQL.

use std::path::Path;

use anyhow::{Result, ensure};
use backup::restore::Report;
use engine::migration::{Export, ImportSource, Migration, PageHook};
use mysql::programs::{all_series, of_series, supported};
use registry::{EngineVersion, Parameters};

use crate::import::Source;

/// Defaults of 11.8 under which statements fail that 10.11 runs: the name, its value in 10.11, and what fails.
const STRICTER: [(&str, &str, &str); 2] = [
    (
        "innodb_snapshot_isolation",
        "OFF",
        "a REPEATABLE READ transaction that changes or locks a row which another has changed since its snapshot fails \
         with error 1020, and must be retried",
    ),
    (
        "character_set_collations",
        "utf8mb4=utf8mb4_general_ci,utf8mb3=utf8mb3_general_ci",
        "new tables get a uca1400 collation, and comparing their strings with those of old tables fails with error 1267",
    ),
];

pub(crate) struct Migrator;

impl Migration for Migrator {
    fn source(&self, url: &str) -> Option<Result<Box<dyn ImportSource>>> {
        let scheme = url.split_once("://")?.0.to_ascii_lowercase();
        matches!(&*scheme, "mysql" | "mariadb").then(|| Ok(Box::new(Source::new(url)?) as _))
    }

    fn imported_page(&self) -> PageHook {
        |_, manifest| mysql::imported(manifest)
    }

    fn essential_entry(&self) -> &'static str {
        "mysql"
    }

    fn export(&self, export: &Export<'_>, report: Report<'_>) -> Result<(u64, String)> {
        let programs = of_series(&export.version.version)?;
        let bytes = mysql::export::copy(
            (export.volume, export.end),
            export.dir,
            export.check_space,
            report,
        )?;
        let position = mysql::export::recover(export.dir, &programs, export.user, report)?;
        Ok((bytes, mysql::export::advice(export.dir, &programs, &position)))
    }

    fn check_upgrade(&self, from: &EngineVersion, to: &EngineVersion) -> Result<()> {
        let (from, to) = (&from.version, &to.version);
        ensure!(
            !all_series()
                .any(|series| (series == from || series == to)
                    && !supported().any(|own| own == series)),
            "only MariaDB can be upgraded, and only to MariaDB; from {from} to {to}, use `sixfold import` or a dump to fill a new cluster"
        );
        of_series(to)?.tool("mariadb-check")?;
        ensure!(from != to, "it already runs MariaDB {to}");
        ensure!(
            supported().position(|series| series == from)
                < supported().position(|series| series == to),
            "it runs MariaDB {from} and cannot go back to {to}; `sixfold volume rewind NAME --undo` undoes an upgrade"
        );
        Ok(())
    }

    fn upgraded_page(&self) -> PageHook {
        |_, manifest| mysql::upgraded(manifest)
    }

    fn upgrade_warnings(&self, dir: &Path, parameters: &Parameters) -> Result<Vec<String>> {
        let is_given =
            |name: &str| parameters.keys().any(|given| given.replace('-', "_").ends_with(name));
        let stricter = STRICTER.iter().filter(|(name, ..)| !is_given(name)).map(|(name, old, effect)| {
            format!("the default of {name} changes: {effect}; to keep the old one, give the cluster --set {name}={old}")
        });
        let rebuilt = mysql::rebuilt::read(dir)?.into_iter().map(|(table, bytes)| {
            format!(
                "table {table} ({}) is rebuilt while writes are paused",
                input::size::format(bytes)
            )
        });
        Ok(stricter.chain(rebuilt).collect())
    }
}
