//! Compares each table's row count and checksum on both servers (rule M34).

use super::parallel::run_all;
use super::session::{Endpoint, identifier};
use super::survey::Table;

/// What one database's comparison has found.
#[derive(Default)]
pub(super) struct Comparison<'a> {
    pub rows: u64,
    /// The tables that differ, each with a few words on how.
    pub differing: Vec<(&'a Table, String)>,
}

/// The checksum is the sum of a 64-bit hash of each row's text, so the order of rows does not matter. Hash partitioning
/// depends on that function, which is therefore the same in every version.
fn checksum(table: &Table, search_path: &str) -> String {
    format!(
        "SET LOCAL search_path = {search_path};
         SELECT pg_catalog.count(*), pg_catalog.sum(pg_catalog.hashtextextended(
             ROW({})::pg_catalog.text COLLATE pg_catalog.\"C\", 0::pg_catalog.int8)) FROM ONLY {}",
        table.columns, table.quoted
    )
}

/// Neither server's tables may change meanwhile.
pub(super) fn tables<'a>(
    servers: [&Endpoint<'_>; 2],
    database: &str,
    tables: &'a [Table],
    jobs: usize,
) -> anyhow::Result<Comparison<'a>> {
    // The planner expands the functions of a table's indexes, which may need the source's usual schemas.
    let schemas = servers[0]
        .open(&[("dbname", database)])?
        .column("SELECT pg_catalog.unnest(pg_catalog.current_schemas(false))")?;
    let search_path = schemas
        .iter()
        .fold("pg_catalog".to_owned(), |path, schema| format!("{path}, {}", identifier(schema)));
    let statements: Vec<String> =
        tables.iter().map(|table| checksum(table, &search_path)).collect();
    let [source, target] = run_all(servers, database, &statements, (jobs, "comparing tables"))?;
    let mut found = Comparison::default();
    for ((table, source), target) in tables.iter().zip(source).zip(target) {
        let cannot =
            |side: &str| format!("cannot read table {} of database {database} {side}", table.name);
        let source = source.map_err(|error| error.context(cannot("on the source")))?.concat();
        let target = target.map_err(|error| error.context(cannot("in the copy")))?.concat();
        let count = |row: &[String]| row.first().map_or("", String::as_str).parse::<u64>();
        let (expected, copied) = (count(&source)?, count(&target)?);
        found.rows += expected;
        if expected != copied {
            found.differing.push((table, format!("{expected} rows, and {copied} in the copy")));
        } else if source != target {
            found.differing.push((table, "other values".to_owned()));
        }
    }
    Ok(found)
}
