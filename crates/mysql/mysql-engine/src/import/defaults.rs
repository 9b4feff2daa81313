//! Defaults that a table's definition loses. `SHOW CREATE TABLE` and `information_schema` print `?` for a character beyond three bytes
//! of UTF-8, but `DEFAULT()` gives the real value.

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

/// A column whose default is shown with a question mark.
#[derive(PartialEq)]
struct Doubtful {
    table: TableName,
    column: String,
    /// In hexadecimal digits. An empty table does not tell that of a `NOT NULL` column.
    value: Option<String>,
}

fn doubtful(source: &mut dyn Session, condition: &str) -> Result<Vec<Doubtful>> {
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
        let read = format!(
            "SELECT HEX(DEFAULT(t.{column})) FROM (SELECT 1) one LEFT JOIN {} t ON TRUE LIMIT 1",
            quoted(&table)
        );
        let is_hex = |value: &String| value.bytes().all(|digit| digit.is_ascii_hexdigit());
        let value = source.rows(&read)?.concat().pop().filter(is_hex);
        all.push(Doubtful { table, column, value });
    }
    Ok(all)
}

fn in_this_table((database, table): &TableName) -> String {
    format!("table_schema = {} AND table_name = {}", quote(database), quote(table))
}

/// Whether a table's question marks stand for the same characters on both servers, as far as they tell.
pub(super) fn agree(
    source: &mut dyn Session,
    local: &mut dyn Session,
    table: &TableName,
) -> Result<bool> {
    let condition = in_this_table(table);
    let theirs = doubtful(source, &condition)?;
    Ok(theirs.is_empty() || theirs == doubtful(local, &condition)?)
}

/// Gives the copy of one table, or of all, the source's defaults.
pub(super) fn restore(
    source: &mut dyn Session,
    only: Option<&TableName>,
    load: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let condition = only.map_or(IN_TABLE.to_owned(), in_this_table);
    for Doubtful { table, column, value } in doubtful(source, &condition)? {
        let Some(value) = value else { continue };
        let alter = format!(
            "SET NAMES utf8mb4; SET STATEMENT system_versioning_alter_history = KEEP FOR \
             ALTER TABLE {} ALTER {column} SET DEFAULT X'{value}';",
            quoted(&table)
        );
        load(alter.as_bytes())?;
    }
    Ok(())
}

/// The columns in whose default or members a question mark may stand for another character, even after [`restore`].
pub(super) fn unknown(source: &mut dyn Session) -> Result<Vec<String>> {
    let unread = doubtful(source, IN_TABLE)?.into_iter().filter(|found| found.value.is_none());
    let mut names: Vec<_> =
        unread.map(|found| format!("{}.{}", quoted(&found.table), found.column)).collect();
    let wide = wide_columns(source.dialect());
    for row in source.rows(&format!("{wide} AND column_type LIKE '%?%' AND {IN_TABLE}"))? {
        let [database, table, column] = fields(row)?;
        names.push(format!("{}.{}", quoted(&(database, table)), identifier(&column)));
    }
    Ok(names)
}
