//! Compares one table while the copy is held at the source's snapshot, and copies again what differs.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use mysql::compare::{Chunk, Column, Sql as _, Table, TableName, quoted};
use mysql::programs::Programs;
use mywire::quote;

use crate::import::dump::{self, Loader};
use crate::import::local::{Local, connect_to_copy};
use crate::import::remote::Remote;
use crate::import::replication::Lasting;
use crate::import::tables::Session as _;
use crate::import::{defaults, rows};

pub(super) const CHUNK_ROWS: u64 = 20_000;

/// The source's snapshot, and the copy at the same place.
pub(super) struct Pair<'a> {
    pub source: &'a mut Remote,
    pub programs: &'a Programs,
    pub dir: &'a Path,
    /// Is called as SQL is loaded, and ends that with its error.
    pub report: &'a dyn Fn(&str) -> Result<()>,
}

impl Pair<'_> {
    fn local(&self) -> Result<Local> {
        connect_to_copy(self.dir)?.for_comparing()
    }

    /// Whether the copy has a table with the same columns, defaults, indexes, partitions and foreign keys.
    pub fn has_definition(&mut self, table: &Table) -> Result<bool> {
        let mut local = self.local()?;
        let ours = Table::describe(&mut local, &table.name)?;
        if ours.is_none_or(|ours| ours.shape() != table.shape()) {
            return Ok(false);
        }
        let (database, name) = &table.name;
        let this = format!("table_schema = {} AND table_name = {}", quote(database), quote(name));
        let checksums = local.dialect().comparison.definition.iter().map(|(view, fields, condition)| {
            format!(
                "(SELECT CAST(SUM(CRC32(CONCAT_WS(',', {fields}))) AS CHAR) FROM information_schema.{view} \
                 WHERE {this} AND {condition})"
            )
        });
        let checksums: Vec<_> = checksums.collect();
        Ok(self.agrees(&format!("SELECT {}", checksums.join(", ")))?
            && defaults::agree(self.source, &mut local, &table.name)?)
    }

    /// Both servers work at once.
    fn agrees(&mut self, query: &str) -> Result<bool> {
        self.source.send(query)?;
        let ours = self.local().and_then(|mut local| local.rows(query));
        Ok(self.source.receive()? == ours?)
    }

    pub fn is_equal(&mut self, table: &Table, chunk: &Chunk) -> Result<bool> {
        self.agrees(&table.checksum(chunk, table.stored())?)
    }

    fn load(
        &mut self,
        name: &TableName,
        work: impl FnOnce(&mut Remote, rows::Load<'_>) -> Result<()>,
    ) -> Result<()> {
        let wait = || (self.report)(&format!("copying {} again", quoted(name)));
        let mut loader = Loader::start(self.programs, self.dir, &wait)?;
        work(self.source, &mut |line| loader.load(line))?;
        loader.finish()?;
        dump::drop_account(self.dir)
    }

    /// Returns whether that has made it equal. It is not tried where deleting rows would do more than that.
    pub fn copy_chunk(&mut self, table: &Table, chunk: &Chunk) -> Result<bool> {
        let (database, name) = (quote(&table.name.0), quote(&table.name.1));
        let triggers = format!(
            "SELECT 1 FROM information_schema.triggers WHERE event_object_schema = {database} AND event_object_table = {name}"
        );
        if table.is_versioned() || table.is_sequence || !self.local()?.rows(&triggers)?.is_empty() {
            return Ok(false);
        }
        let delete = format!(
            "BEGIN; DELETE FROM {} WHERE {};",
            quoted(&table.name),
            table.condition(chunk)?
        );
        let copied = self.load(&table.name, |source, load| {
            load(source.dialect().loading.before_rows.as_bytes())?;
            load(delete.as_bytes())?;
            rows::copy(source, table, chunk, load)?;
            load(b"COMMIT;")
        });
        match copied {
            // A wrong row in another chunk may be in the way of a unique key.
            Err(error) if format!("{error:#}").contains("ERROR 1062") => {
                self.source.drain().map(|()| false)
            }
            copied => copied.and_then(|()| self.is_equal(table, chunk)),
        }
    }

    /// Replaces it with its definition and its triggers. Fails for good if it still differs.
    pub fn copy_table(&mut self, table: &Table) -> Result<()> {
        let name = quoted(&table.name);
        let copied = self.load(&table.name, |source, load| dump::table(source, &table.name, load));
        copied.with_context(|| {
            Lasting(format!("table {name} differs from the source's, and cannot be copied again"))
        })?;
        if self.is_equal(table, &Chunk::default())? {
            return Ok(());
        }
        let mut columns = Vec::new();
        for column @ Column { name, .. } in table.stored() {
            if !self.agrees(&table.checksum(&Chunk::default(), std::iter::once(column))?)? {
                columns.push(name.as_str());
            }
        }
        Err(anyhow!(Lasting(format!(
            "table {name} differs from the source's in {}, also after it was copied again. If that is a generated column, \
             recompute it on the source with ALTER TABLE {name} FORCE, ALGORITHM = COPY, or make it an ordinary column if the two \
             series compute it differently. If it is an ENUM or a SET with an emoji, make it a VARCHAR there. Then run this command again",
            columns.join(", ")
        ))))
    }
}
