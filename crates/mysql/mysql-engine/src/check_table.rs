//! Checks every table of a restored MySQL volume with the server's `CHECK TABLE`.

use anyhow::{Context as _, bail};
use backup::restore::Report;
use engine::{ScratchServer, TableChecker, TableCounts};

pub(crate) const CHECKER: TableChecker = TableChecker {
    name: "CHECK TABLE",
    json_field: "check_table",
    options: &["--engine=mysql", "--set=loose_extra_port=0", "--set=innodb_buffer_pool_size=512M"],
};

/// A table that cannot be opened has no engine. The log tables are CSV files.
const TABLES: &str = "
    SELECT table_schema, table_name FROM information_schema.tables
    WHERE table_type NOT IN ('VIEW', 'SEQUENCE') AND table_schema NOT IN ('information_schema', 'performance_schema')
      AND IFNULL(engine, '') <> 'CSV' ORDER BY BINARY table_schema, 2";

/// Fails at the first corruption, naming the table.
pub(crate) fn check(
    scratch: &ScratchServer<'_>,
    report: Report<'_>,
) -> anyhow::Result<TableCounts> {
    let mut session = mysql::connect(scratch.dir).context("cannot log in to the server")?;
    let tables = session.query(&format!("SET NAMES utf8mb4; {TABLES}"))?.rows;
    let databases = tables.chunk_by(|table, next| table.first() == next.first()).count() as u64;
    let mut counts = TableCounts::default();
    counts.databases = databases;
    for table in &tables {
        report("checking tables and indexes", counts.tables, tables.len() as u64)?;
        let parts = table.iter().flatten().map(|part| mywire::identifier(part));
        let name = parts.collect::<Vec<_>>().join(".");
        let mut check = || -> anyhow::Result<usize> {
            // Table, operation, kind of message, message. The last row is the verdict.
            let rows = session.query(&format!("CHECK TABLE {name}"))?.rows;
            let said: Vec<_> = rows.iter().filter_map(|row| row.get(3)?.as_deref()).collect();
            if said.last() != Some(&"OK") {
                bail!("{}", said.join("; "));
            }
            Ok(session.query(&format!("SHOW INDEX FROM {name} WHERE Seq_in_index = 1"))?.rows.len())
        };
        counts.indexes += check().with_context(|| format!("CHECK TABLE {name}"))? as u64;
        counts.tables += 1;
    }
    Ok(counts)
}
