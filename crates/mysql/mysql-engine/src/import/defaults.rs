//! Defaults that a table's definition loses. `SHOW CREATE TABLE` and `information_schema` print `?` for a character beyond three bytes
//! of UTF-8, and only six digits of a `FLOAT`, but `DEFAULT()` gives the real value.

use std::collections::BTreeMap;

use anyhow::Result;
use mysql::compare::{TableName, fields, quoted};
use mywire::{identifier, quote};

use super::dialect::Dialect;
use super::tables::Session;

/// The columns of a view have defaults too.
const IN_TABLE: &str = "(table_schema, table_name) NOT IN \
    (SELECT table_schema, table_name FROM information_schema.views)";

/// A query for the users' columns that can hold such a character.
fn wide_columns(dialect: &Dialect) -> String {
    format!(
        "SELECT table_schema, table_name, column_name FROM information_schema.columns \
         WHERE {} AND character_set_name RLIKE 'mb4|utf16|utf32'",
        dialect.is_users()
    )
}

/// A column whose default is shown with a question mark, or rounded.
#[derive(PartialEq)]
struct Doubtful {
    table: TableName,
    column: String,
    /// As a literal. An empty table does not tell that of a `NOT NULL` column.
    value: Option<String>,
}

/// Reads a column's default, of which `convert` makes an expression for a text.
fn read(
    source: &mut dyn Session,
    table: &TableName,
    column: &str,
    convert: fn(String) -> String,
) -> Result<Option<String>> {
    let value = convert(format!("DEFAULT(t.{column})"));
    let query =
        format!("SELECT {value} FROM (SELECT 1) one LEFT JOIN {} t ON TRUE LIMIT 1", quoted(table));
    Ok(source.rows(&query)?.concat().pop())
}

fn doubtful(source: &mut dyn Session, condition: &str) -> Result<Vec<Doubtful>> {
    let mut all = with_question_marks(source, condition)?;
    let floats = source.rows(&format!(
        "SELECT table_schema, table_name, column_name, column_default FROM information_schema.columns WHERE {} \
         AND data_type = 'float' AND extra NOT LIKE '%GENERATED%' AND {condition} ORDER BY ordinal_position",
        source.dialect().is_users()
    ))?;
    for row in floats {
        let [database, table, column, shown] = fields(row)?;
        let (table, column) = ((database, table), identifier(&column));
        let Ok(shown) = shown.parse::<f32>() else { continue };
        let value = read(source, &table, &column, |value| {
            format!("CAST(CAST({value} AS DOUBLE) AS CHAR)")
        })?;
        let value = value.filter(|exact| exact.parse::<f32>().is_ok_and(|exact| exact != shown));
        all.extend(value.is_some().then_some(Doubtful { table, column, value }));
    }
    Ok(all)
}

fn with_question_marks(source: &mut dyn Session, condition: &str) -> Result<Vec<Doubtful>> {
    let dialect = source.dialect();
    if !dialect.loading.hides_wide_defaults {
        return Ok(Vec::new());
    }
    let found = source.rows(&format!(
        "{} AND data_type LIKE '%char' AND column_default LIKE '''%?%' AND {condition} \
         ORDER BY ordinal_position",
        wide_columns(dialect)
    ))?;
    let mut all = Vec::new();
    for row in found {
        let [database, table, column] = fields(row)?;
        let (table, column) = ((database, table), identifier(&column));
        let is_hex = |value: &String| value.bytes().all(|digit| digit.is_ascii_hexdigit());
        let digits = read(source, &table, &column, |value| format!("HEX({value})"))?;
        let value = digits.filter(is_hex).map(|digits| format!("X'{digits}'"));
        all.push(Doubtful { table, column, value });
    }
    Ok(all)
}

fn in_this_table((database, table): &TableName) -> String {
    format!("table_schema = {} AND table_name = {}", quote(database), quote(table))
}

/// Whether such defaults of a table are the same on both servers, as far as they tell.
pub(super) fn agree(
    source: &mut dyn Session,
    local: &mut dyn Session,
    table: &TableName,
) -> Result<bool> {
    let condition = in_this_table(table);
    let theirs = doubtful(source, &condition)?;
    Ok(theirs.is_empty() || theirs == doubtful(local, &condition)?)
}

/// By table, the clauses of `ALTER TABLE` that give the source's defaults. MySQL rounds those that a statement leaves out.
fn clauses(source: &mut dyn Session, condition: &str) -> Result<BTreeMap<TableName, Vec<String>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for Doubtful { table, column, value } in doubtful(source, condition)? {
        if let Some(value) = value {
            all.entry(table).or_default().push(format!("ALTER {column} SET DEFAULT {value}"));
        }
    }
    Ok(all)
}

/// What an `ALTER TABLE` of the copy must end with to keep this table's defaults.
pub(super) fn kept(source: &mut dyn Session, table: &TableName) -> Result<String> {
    if !source.dialect().loading.rounds_defaults_again {
        return Ok(String::new());
    }
    let clauses = clauses(source, &in_this_table(table))?.into_values().flatten();
    Ok(clauses.flat_map(|clause| [", ".to_owned(), clause]).collect())
}

/// Gives the copy of one table, or of all, the source's defaults.
pub(super) fn restore(
    source: &mut dyn Session,
    only: Option<&TableName>,
    load: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let condition = only.map_or(IN_TABLE.to_owned(), in_this_table);
    for (table, clauses) in clauses(source, &condition)? {
        let alter = format!(
            "SET NAMES utf8mb4; /*M! SET STATEMENT system_versioning_alter_history = KEEP FOR */ ALTER TABLE {} {};",
            quoted(&table),
            clauses.join(", ")
        );
        load(alter.as_bytes())?;
    }
    Ok(())
}

/// The columns in whose default or members a question mark may stand for another character, even after [`restore`].
pub(super) fn unknown(source: &mut dyn Session) -> Result<Vec<String>> {
    let unread =
        with_question_marks(source, IN_TABLE)?.into_iter().filter(|found| found.value.is_none());
    let mut names: Vec<_> =
        unread.map(|found| format!("{}.{}", quoted(&found.table), found.column)).collect();
    let wide = wide_columns(source.dialect());
    for row in source.rows(&format!("{wide} AND column_type LIKE '%?%' AND {IN_TABLE}"))? {
        let [database, table, column] = fields(row)?;
        names.push(format!("{}.{}", quoted(&(database, table)), identifier(&column)));
    }
    Ok(names)
}
