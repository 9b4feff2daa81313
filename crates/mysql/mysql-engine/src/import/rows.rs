//! Copies rows with their exact values. `mariadb-dump` would round `FLOAT` to six digits, give an invalid `ENUM` another
//! index, compute generated columns in UTC, and read tables of other engines outside its snapshot.

use anyhow::{Context as _, Result};
use mysql::compare::{Chunk, Column, END_OF_HISTORY, Origin, Table, json_types, quoted};
use mywire::quote;

use super::json;
use super::remote::{Remote, from_hex};
use super::tables::Session as _;

const STATEMENT_BYTES: usize = 1 << 20;
/// The source's offset from UTC in minutes, within the range that `time_zone` takes.
const OFFSET: &str = "GREATEST(-779, LEAST(780, TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), \
    CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', @@GLOBAL.time_zone))))";
/// A temporary table for rows that cannot go straight into their own.
pub(super) const STAGE: &str = "mysql.sixfold_rows";

/// Takes a line of SQL.
pub(super) type Load<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

/// The stored columns whose values depend on the time zone of the session that wrote them, with their expressions.
fn zoned(table: &Table) -> Vec<(&Column, &str)> {
    let reads_time = |formula: &str| {
        let mut timestamps = table.columns.iter().filter(|column| column.kind == "timestamp");
        formula.contains("unix") || timestamps.any(|column| formula.contains(&column.name))
    };
    let formulas = table.columns.iter().filter_map(|column| match &column.origin {
        Origin::Stored(formula) => Some((column, formula.as_str())),
        _ => None,
    });
    formulas.filter(|(_, formula)| reads_time(formula)).collect()
}

/// Whether a stored generated column may have a value that another session would not compute.
pub(super) fn depends_on_session(table: &Table) -> bool {
    let uses_settings = |column: &Column| match &column.origin {
        Origin::Stored(formula) => {
            ["/", "week", "name(", "format("].iter().any(|part| formula.contains(part))
        }
        _ => false,
    };
    // It may read a timestamp through a virtual column.
    let is_stored = |column: &Column| matches!(column.origin, Origin::Stored(_));
    let has_timestamp = table
        .columns
        .iter()
        .any(|column| column.kind == "timestamp" && column.origin == Origin::Given);
    let has_virtual = table.columns.iter().any(|column| column.origin == Origin::Virtual);
    !zoned(table).is_empty()
        || table.columns.iter().any(uses_settings)
        || has_timestamp && has_virtual && table.columns.iter().any(is_stored)
}

fn list<'a>(columns: impl Iterator<Item = &'a &'a Column>) -> String {
    columns.map(|column| column.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Copies a chunk from the reader's snapshot. The dialect's `before_rows` has been loaded.
pub(super) fn copy(
    reader: &mut Remote,
    table: &Table,
    chunk: &Chunk,
    load: Load<'_>,
) -> Result<()> {
    copy_where(reader, table, &table.condition(chunk)?, load)
}

/// The same for the rows for which a condition holds.
pub(super) fn copy_where(
    reader: &mut Remote,
    table: &Table,
    condition: &str,
    load: Load<'_>,
) -> Result<()> {
    let name = quoted(&table.name);
    let with = |origins: &[Origin]| -> Vec<&Column> {
        table.columns.iter().filter(|column| origins.contains(&column.origin)).collect()
    };
    // Current rows end at the last time that the server knows, which depends on its series.
    let current = with(&[Origin::Given, Origin::RowStart]);
    let mut parts = vec![(current.clone(), format!("WHERE {condition}"), String::new())];
    if let ([start], [end]) = (&with(&[Origin::RowStart])[..], &with(&[Origin::RowEnd])[..]) {
        let (start, end) = (&start.name, &end.name);
        let history = format!(
            "FOR SYSTEM_TIME ALL WHERE {condition} AND {end} < {END_OF_HISTORY} AND {start}"
        );
        // A row that one statement has made and replaced has an empty period, which no INSERT takes. So each is made
        // and deleted again at its time, while the table has no other current row.
        let delete = format!(
            "\nSET timestamp = (SELECT UNIX_TIMESTAMP({start}) FROM {name}); DELETE FROM {name}; SET timestamp = DEFAULT;"
        );
        parts.insert(0, (current, format!("{history} = {end}"), delete));
        let all = with(&[Origin::Given, Origin::RowStart, Origin::RowEnd]);
        parts.push((all, format!("{history} <> {end}"), String::new()));
    }
    let zoned = zoned(table);
    for (given, filter, after_each) in parts {
        let columns: Vec<_> =
            given.iter().copied().chain(zoned.iter().map(|(column, _)| *column)).collect();
        let (mut target, mut then) = (name.as_str(), String::new());
        if !zoned.is_empty() {
            let names = list(columns.iter());
            load(
                format!(
                    "DROP TEMPORARY TABLE IF EXISTS {STAGE}; CREATE TEMPORARY TABLE {STAGE} SELECT {names} FROM {name} LIMIT 0;"
                )
                .as_bytes(),
            )?;
            let unstaging = Unstaging::new(&name, &given, &zoned, reader.value(OFFSET)?.parse()?);
            (target, then) = (STAGE, (reader.dialect().loading.unstage)(&unstaging));
        }
        let insert = format!("INSERT INTO {target} ({}) VALUES ", list(columns.iter()));
        let store = &mut |rows: &str| load(format!("{insert}{rows};{then}{after_each}").as_bytes());
        let bytes = if after_each.is_empty() { STATEMENT_BYTES } else { 0 };
        transfer(reader, &columns, (&format!("{name} {filter}"), bytes), store)?;
    }
    Ok(())
}

/// Copies the rows for which a condition holds into [`STAGE`], which gets the definition of the copy's table. That has
/// neither history nor generated columns.
pub(super) fn stage(
    reader: &mut Remote,
    table: &Table,
    condition: &str,
    load: Load<'_>,
) -> Result<()> {
    let (name, columns) = (quoted(&table.name), Vec::from_iter(&table.columns));
    load(format!("CREATE OR REPLACE TEMPORARY TABLE {STAGE} LIKE {name};").as_bytes())?;
    let insert = format!("INSERT INTO {STAGE} ({}) VALUES ", list(columns.iter()));
    let store = &mut |rows: &str| load(format!("{insert}{rows};").as_bytes());
    transfer(reader, &columns, (&format!("{name} WHERE {condition}"), STATEMENT_BYTES), store)
}

/// Each row is to move from the stage into its table, in a time zone in which its generated columns get the source's values.
/// The source's zone is tried, UTC and then every quarter of an hour, and the first is taken for the rest.
pub(super) struct Unstaging<'a> {
    table: &'a str,
    /// The list of the columns that are not generated.
    names: String,
    /// The condition for the rows that fit the session's zone.
    fits: String,
    /// The source's zone, in minutes from UTC.
    offset: i32,
}

impl<'a> Unstaging<'a> {
    fn new(
        table: &'a str,
        given: &[&Column],
        zoned: &[(&Column, &str)],
        offset: i32,
    ) -> Unstaging<'a> {
        let equal: Vec<_> = zoned
            .iter()
            .map(|(column, formula)| format!("{} <=> ({formula})", column.name))
            .collect();
        Unstaging { table, names: list(given.iter()), fits: equal.join(" AND "), offset }
    }
}

/// For a server that has loops only in stored programs.
pub(super) fn unstage_by_statements(
    Unstaging { table, names, fits, offset }: &Unstaging<'_>,
) -> String {
    let zones = [*offset, 0].into_iter().chain((-51..=56).map(|quarters| quarters * 15));
    let attempts = zones.map(|zone| (zone, fits.as_str())).chain([(*offset, "TRUE")]);
    let statements = attempts.map(|(zone, condition)| {
        let (sign, minutes) = (if zone < 0 { '-' } else { '+' }, zone.abs());
        format!(
            "SET time_zone = '{sign}{}:{:02}'; INSERT INTO {table} ({names}) SELECT {names} FROM {STAGE} WHERE {condition}; \
             DELETE FROM {STAGE} WHERE {condition};",
            minutes / 60,
            minutes % 60
        )
    });
    format!("\n{}\nSET time_zone = '+00:00';", Vec::from_iter(statements).join("\n"))
}

/// For a server that runs a compound statement by itself.
pub(super) fn unstage_by_loop(Unstaging { table, names, fits, offset }: &Unstaging<'_>) -> String {
    let rows = format!("{STAGE} WHERE sixfold_try = 106 OR {fits}");
    let block = format!(
        "BEGIN NOT ATOMIC DECLARE sixfold_try, sixfold_zone INT DEFAULT 0; WHILE EXISTS (SELECT 1 FROM {STAGE}) DO \
         SET sixfold_zone = IF(sixfold_try IN (0, 106), {offset}, IF(sixfold_try = 1, 0, (sixfold_try - 53) * 15)); \
         SET time_zone = CONCAT(IF(sixfold_zone < 0, '-', '+'), ABS(sixfold_zone) DIV 60, ':', ABS(sixfold_zone) % 60); \
         INSERT INTO {table} ({names}) SELECT {names} FROM {rows}; DELETE FROM {rows}; \
         SET sixfold_try = sixfold_try + 1; END WHILE; SET time_zone = '+00:00'; END"
    );
    format!("\nEXECUTE IMMEDIATE {};", quote(&block))
}

fn is_index(column: &Column) -> bool {
    matches!(&*column.kind, "enum" | "set")
}

/// The client prints NULL like an empty string, so each value follows a test for that.
fn selected(column: &Column) -> String {
    let name = &column.name;
    let value = match &*column.kind {
        // Here the types inside take the place of the test.
        "json" => {
            return format!(
                "IF({name} IS NULL, '', {}), CONVERT({name} USING utf8mb4)",
                json_types(name)
            );
        }
        "float" => format!("CAST({name} AS DOUBLE)"),
        "inet4" | "inet6" | "uuid" | "vector" => format!("CAST({name} AS BINARY)"),
        _ if is_index(column) => format!("CAST({name} AS UNSIGNED)"),
        _ => name.clone(),
    };
    format!("{value} <=> NULL, {value}")
}

/// Gives `store` lists of rows, each as soon as it has so many bytes.
fn transfer(
    reader: &mut Remote,
    columns: &[&Column],
    (source, bytes): (&str, usize),
    store: &mut dyn FnMut(&str) -> Result<()>,
) -> Result<()> {
    let values: Vec<_> = columns.iter().map(|column| selected(column)).collect();
    // The client then prints every string as the hexadecimal digits of its stored bytes.
    let select = format!(
        "SET character_set_results = binary; SELECT {} FROM {source}; SET character_set_results = utf8mb4",
        values.join(", ")
    );
    let mut rows = String::new();
    let mut flush =
        |rows: &mut String| std::mem::take(rows).strip_suffix(',').map_or(Ok(()), &mut *store);
    reader.send(&select)?;
    reader.for_each_line(&mut |line| {
        let printed: Vec<_> = line.split('\t').collect();
        let values: Vec<_> =
            columns.iter().zip(printed.as_chunks().0).map(literal).collect::<Result<_>>()?;
        rows.extend(["(", &values.join(","), "),"]);
        if rows.len() < bytes { Ok(()) } else { flush(&mut rows) }
    })?;
    flush(&mut rows)
}

/// What is not printed in hexadecimal is a number or a time.
fn literal((column, [is_null, printed]): (&&Column, &[&str; 2])) -> Result<String> {
    if column.kind == "json" {
        return document(printed, is_null).with_context(|| {
            format!("a JSON document in the column {} cannot be copied exactly; change it on the source", column.name)
        });
    }
    Ok(match printed.strip_prefix("0x") {
        _ if *is_null == "1" => "NULL".to_owned(),
        Some(digits) => format!("X'{digits}'"),
        None if is_index(column) => (*printed).to_owned(),
        None => quote(printed),
    })
}

fn document(text: &str, types: &str) -> Result<String> {
    let types = String::from_utf8(from_hex(types)?)?;
    if types.is_empty() {
        return Ok("NULL".to_owned());
    }
    json::expression(&String::from_utf8(from_hex(text)?)?, &types)
}
