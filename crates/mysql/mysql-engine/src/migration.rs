//! `Migration` for MariaDB.

use anyhow::{Result, ensure};
use backup::restore::Report;
use engine::migration::{Export, ImportSource, Migration, PageHook};
use mysql::programs::{of_series, supported};
use registry::EngineVersion;

use crate::import::Source;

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
        Ok((
            bytes,
            format!(
                "It has no option file. Its gtid_slave_pos is '{position}', so it can replicate from the writer."
            ),
        ))
    }

    fn check_upgrade(&self, from: &EngineVersion, to: &EngineVersion) -> Result<()> {
        let (from, to) = (&from.version, &to.version);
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
}
