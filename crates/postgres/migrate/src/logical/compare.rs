//! Compares each table's row count and checksum on both servers (rule M34).

use input::plural;

use super::parallel::run_all_after;
use super::position::Snapshots;
use super::session::{Endpoint, identifier, literal};
use super::survey::Table;

/// What one database's comparison has found.
#[derive(Default)]
pub(super) struct Comparison {
    pub rows: u64,
    pub differing: Vec<Difference>,
}

pub(super) struct Difference {
    pub table: Table,
    /// A few words.
    pub how: String,
    /// The table has got another file since the snapshot. After a `TRUNCATE`, even an older snapshot sees none of its rows.
    pub is_doubtful: bool,
}

/// The checksum is the sum of a 64-bit hash of each row's text, so the order of rows does not matter. Hash partitioning
/// depends on that function, which is therefore the same in every version.
fn checksum(table: &Table, search_path: &str) -> String {
    format!(
        "SET LOCAL search_path = {search_path};
         SELECT pg_catalog.count(*), pg_catalog.sum(pg_catalog.hashtextextended(
                 ROW({})::pg_catalog.text COLLATE pg_catalog.\"C\", 0::pg_catalog.int8)),
             (SELECT relfilenode <> pg_catalog.pg_relation_filenode(oid) FROM pg_catalog.pg_class
              WHERE oid = {}::pg_catalog.regclass::pg_catalog.oid)
         FROM ONLY {}",
        table.columns,
        literal(&table.quoted),
        table.quoted
    )
}

/// The source's usual schemas, after the system's. The functions of a table's indexes may need them.
pub(super) fn search_path(source: &Endpoint<'_>, database: &str) -> anyhow::Result<String> {
    let schemas = source
        .open(&[("dbname", database)])?
        .column("SELECT pg_catalog.unnest(pg_catalog.current_schemas(false))")?;
    Ok(schemas
        .iter()
        .fold("pg_catalog".to_owned(), |path, schema| format!("{path}, {}", identifier(schema))))
}

/// Without `snapshots`, neither server's tables may change meanwhile.
pub(super) fn tables(
    servers: [&Endpoint<'_>; 2],
    (database, snapshots): (&str, Option<&Snapshots<'_>>),
    tables: &[Table],
    jobs: usize,
) -> anyhow::Result<Comparison> {
    let mut found = Comparison::default();
    if tables.is_empty() {
        return Ok(found);
    }
    let search_path = search_path(servers[0], database)?;
    let statements: Vec<String> =
        tables.iter().map(|table| checksum(table, &search_path)).collect();
    let beginnings = snapshots.map_or(["SET TRANSACTION READ ONLY;"; 2], Snapshots::statements);
    let [source, target] =
        run_all_after(servers, beginnings, database, &statements, (jobs, "comparing tables"))?;
    for ((table, source), target) in tables.iter().zip(source).zip(target) {
        let read = |answer: anyhow::Result<Vec<Vec<String>>>, side: &str| {
            let cannot =
                || format!("cannot read table {} of database {database} {side}", table.name);
            let [count, sum, has_moved] =
                crate::libpq::first_row(answer.map_err(|error| error.context(cannot()))?)?;
            anyhow::Ok((count.parse::<u64>()?, sum, has_moved == "t"))
        };
        let (expected, sum, has_moved) = read(source, "on the source")?;
        let (copied, copied_sum, copy_has_moved) = read(target, "in the copy")?;
        found.rows += expected;
        let how = if expected != copied {
            format!("{}, and {copied} in the copy", plural(expected, "row"))
        } else if sum != copied_sum {
            "other values".to_owned()
        } else {
            continue;
        };
        found.differing.push(Difference {
            table: table.clone(),
            how,
            is_doubtful: has_moved || copy_has_moved,
        });
    }
    Ok(found)
}
