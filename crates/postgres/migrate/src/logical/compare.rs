//! Compares each table's row count and checksum on both servers (rule M34).

use super::parallel::run_all;
use super::session::Endpoint;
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
fn checksum(table: &Table) -> String {
    format!(
        "SELECT count(*), sum(hashtextextended(ROW({})::text COLLATE \"C\", 0)) FROM ONLY {}",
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
    let statements: Vec<String> = tables.iter().map(checksum).collect();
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
