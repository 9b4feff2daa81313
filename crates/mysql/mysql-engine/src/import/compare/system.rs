//! Compares the system tables once the source's writes have stopped, and replaces the rows of those that differ. They are
//! small, and the log has their changes as statements or not at all.

use std::path::Path;

use anyhow::{Result, ensure};
use mysql::compare::{Chunk, Sql as _, Table, quoted};
use mysql::programs::Programs;

use crate::import::connect_to_copy;
use crate::import::dump::{self, Loader};
use crate::import::remote::{Remote, Wait};
use crate::import::rows::{self, BEFORE_LOADING};
use crate::import::tables::{COMPARED, SystemTable};

/// An account's privileges and login, without the release that has written them.
const ACCOUNT: &str = "JSON_REMOVE(`Priv`, '$.version_id')";

/// A system table on both servers, with the columns that the source has. A later series may have more.
pub(super) struct SystemPair {
    pub table: Table,
    pub system: &'static SystemTable,
}

impl SystemPair {
    fn is_equal(&self, source: &mut Remote, dir: &Path) -> Result<bool> {
        let mut columns = self.table.columns.clone();
        columns.retain(|column| !self.system.unreplicated.contains(&column.name.as_str()));
        for column in columns.iter_mut().filter(|column| column.name == "`Priv`") {
            ACCOUNT.clone_into(&mut column.name);
        }
        let checksum = self.table.checksum(&Chunk::default(), columns.iter())?;
        let query = format!("{checksum} AND {}", self.system.rows);
        let mut local = connect_to_copy(dir)?;
        local.query(mysql::compare::SETTINGS)?;
        source.send(&query)?;
        let ours = local.rows(&query);
        Ok(source.receive()? == ours?)
    }

    /// The copy keeps its definition, which may be of a later series.
    pub fn repair(
        &self,
        source: &mut Remote,
        programs: &Programs,
        dir: &Path,
        wait: Wait<'_>,
    ) -> Result<()> {
        let (name, condition) = (quoted(&self.table.name), self.system.rows);
        let mut loader = Loader::start(programs, dir, wait)?;
        loader
            .load(format!("{BEFORE_LOADING} DELETE FROM {name} WHERE {condition};").as_bytes())?;
        rows::copy_where(source, &self.table, condition, &mut |line| loader.load(line))?;
        loader.finish()?;
        dump::drop_account(dir)?;
        ensure!(
            self.is_equal(source, dir)?,
            "table {name} differs from the source's, also after it was copied again; run mariadb-upgrade on the source, \
             and cut over again"
        );
        Ok(())
    }
}

pub(super) fn differing(source: &mut Remote, dir: &Path) -> Result<Vec<SystemPair>> {
    let mut found = Vec::new();
    for system in &COMPARED {
        let name = ("mysql".to_owned(), system.name.to_owned());
        let Some(table) = Table::describe(source, &name)? else { continue };
        let pair = SystemPair { table, system };
        if !pair.is_equal(source, dir)? {
            found.push(pair);
        }
    }
    Ok(found)
}
