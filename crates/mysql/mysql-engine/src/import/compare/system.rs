//! Compares the system tables once the source's writes have stopped, and replaces the rows of those that differ. They are
//! small, and the log has their changes as statements or not at all.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use mysql::compare::{Chunk, Column, Sql as _, Table, quoted};
use mysql::programs::Programs;

use crate::import::dump::{self, Loader};
use crate::import::local::connect_to_copy;
use crate::import::remote::{Remote, Wait};
use crate::import::rows::{self, Load, STAGE};
use crate::import::tables::{Session as _, SystemTable};

/// An account's privileges and login, without the release that has written them.
const ACCOUNT: &str = "JSON_REMOVE(`Priv`, '$.version_id')";
/// The options of the `CREATE SERVER` that would make a row of `servers`. Merging removes those that are NULL.
const SERVER_OPTIONS: &str = "JSON_MERGE_PATCH('{}', JSON_OBJECT('HOST', NULLIF(Host, ''), 'DATABASE', NULLIF(Db, ''), \
    'USER', NULLIF(Username, ''), 'PASSWORD', NULLIF(Password, ''), 'SOCKET', NULLIF(Socket, ''), \
    'OWNER', NULLIF(Owner, ''), 'PORT', NULLIF(CONCAT(Port), '0')))";

/// A system table on both servers, with the columns that the source has. A later series may have more.
pub(super) struct SystemPair {
    pub table: Table,
    pub system: &'static SystemTable,
}

impl SystemPair {
    fn replicated(&self) -> impl Iterator<Item = &Column> {
        let columns = self.table.columns.iter();
        columns.filter(|column| !self.system.unreplicated.contains(&column.name.as_str()))
    }

    fn is_equal(&self, source: &mut Remote, dir: &Path) -> Result<bool> {
        let mut columns: Vec<_> = self.replicated().cloned().collect();
        for column in columns.iter_mut().filter(|column| column.name == "`Priv`") {
            ACCOUNT.clone_into(&mut column.name);
        }
        let checksum = self.table.checksum(&Chunk::default(), columns.iter())?;
        let query = format!("{checksum} AND {}", self.system.rows);
        let mut local = connect_to_copy(dir)?.for_comparing()?;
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
        let added = self.added_columns(dir)?;
        let mut loader = Loader::start(programs, dir, wait)?;
        let load: Load<'_> = &mut |line| loader.load(line);
        load(source.dialect().loading.before_rows.as_bytes())?;
        if added.is_empty() {
            load(format!("DELETE FROM {name} WHERE {condition};").as_bytes())?;
            rows::copy_where(source, &self.table, condition, load)?;
        } else {
            rows::stage(source, &self.table, condition, load)?;
            load(self.merge(&added).as_bytes())?;
        }
        loader.finish()?;
        dump::drop_account(dir)?;
        ensure!(
            self.is_equal(source, dir)?,
            "table {name} differs from the source's, also after it was copied again; run mariadb-upgrade on the source, \
             and cut over again"
        );
        Ok(())
    }

    /// The names of the columns that only the copy has.
    fn added_columns(&self, dir: &Path) -> Result<Vec<String>> {
        let name = &self.table.name;
        let ours = Table::describe(&mut connect_to_copy(dir)?, name)?
            .with_context(|| format!("the copy has no table {}", quoted(name)))?;
        let is_shared = |name: &str| {
            self.table.columns.iter().any(|theirs| theirs.name.eq_ignore_ascii_case(name))
        };
        let names = ours.columns.into_iter().map(|column| column.name);
        Ok(names.filter(|name| !is_shared(name)).collect())
    }

    /// Statements that take from the stage only the rows that differ, so that the others keep their added columns.
    fn merge(&self, added: &[String]) -> String {
        let (table, condition) = (quoted(&self.table.name), self.system.rows);
        let derive = |column: &String| {
            Some(format!("UPDATE {STAGE} SET {column} = {};", self.added_value(column)?))
        };
        // The first test can use the primary key, and the second is exact.
        let same = |Column { name, .. }: &Column| {
            format!(
                "staged.{name} <=> {table}.{name} AND BINARY staged.{name} <=> BINARY {table}.{name}"
            )
        };
        format!(
            "{} DELETE FROM {table} WHERE {condition} AND NOT EXISTS (SELECT 1 FROM {STAGE} staged WHERE {}); \
             INSERT IGNORE INTO {table} SELECT * FROM {STAGE};",
            added.iter().filter_map(derive).collect::<String>(),
            self.replicated().map(same).collect::<Vec<_>>().join(" AND ")
        )
    }

    /// An expression for what an added column would hold if the row had been made on the copy; `None` for its default.
    fn added_value(&self, column: &str) -> Option<String> {
        let is_privilege = |name: &str| name.ends_with("_priv`") && name != "`Grant_priv`";
        match self.system.name {
            "servers" if column == "`Options`" => Some(SERVER_OPTIONS.to_owned()),
            // `GRANT ALL` includes a new privilege.
            "db" if is_privilege(column) => {
                let names = self.table.columns.iter().map(|column| column.name.as_str());
                let known: Vec<_> = names.filter(|name| is_privilege(name)).collect();
                Some(format!("IF('N' IN ({}), 'N', 'Y')", known.join(", ")))
            }
            _ => None,
        }
    }
}

pub(super) fn differing(source: &mut Remote, dir: &Path) -> Result<Vec<SystemPair>> {
    let mut found = Vec::new();
    for system in source.dialect().system.compared {
        let name = ("mysql".to_owned(), system.name.to_owned());
        let Some(table) = Table::describe(source, &name)? else { continue };
        let pair = SystemPair { table, system };
        if !pair.is_equal(source, dir)? {
            found.push(pair);
        }
    }
    Ok(found)
}
