//! Compares a table on two servers, a range of its primary key at a time. The checksums depend on the stored values
//! alone, and not on the storage engine or the release series.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, ensure};
use mywire::{identifier, quote};
use serde::{Deserialize, Serialize};

pub use crate::events::{Changes, Risk, TableName};

/// What a session needs for these queries.
pub const SETTINGS: &str = "SET time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', old_mode = '', \
    system_versioning_asof = DEFAULT; SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
/// A row that ends later is current. The exact time depends on the series.
pub const END_OF_HISTORY: &str = "'2038-01-19'";

/// A session on either server.
pub trait Sql {
    /// The last result. NULL is returned as that word.
    ///
    /// # Errors
    /// The server's or the connection's.
    fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>>;
}

impl<S: std::io::Read + std::io::Write> Sql for mywire::Client<S> {
    fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        let text = |value: Option<String>| value.unwrap_or_else(|| "NULL".to_owned());
        Ok(self
            .query(sql)?
            .rows
            .into_iter()
            .map(|row| row.into_iter().map(text).collect())
            .collect())
    }
}

/// A table's name as SQL has it.
#[must_use]
pub fn quoted((database, table): &TableName) -> String {
    format!("{}.{}", identifier(database), identifier(table))
}

/// The row of a result as an array.
///
/// # Errors
/// When it has another length.
pub fn fields<const N: usize>(row: Vec<String>) -> Result<[String; N]> {
    row.try_into().ok().context("unexpected answer from the server")
}

/// Values of a key: strings in hexadecimal digits, others as text.
pub type Key = Vec<String>;

/// The rows after one key, up to another. An end without a key is open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The last key before it.
    pub after: Option<Key>,
    /// Its last key.
    pub last: Option<Key>,
}

/// Where a column's values come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// From statements.
    Given,
    /// From this expression, when a row is written.
    Stored(String),
    /// From an expression, when a row is read.
    Virtual,
    /// The first end of a versioned row's period.
    RowStart,
    /// The other one.
    RowEnd,
}

/// A column of a [`Table`].
#[derive(Clone, Debug)]
pub struct Column {
    /// In backquotes.
    pub name: String,
    /// Such as `varchar`.
    pub kind: String,
    /// Such as `varchar(9)`.
    pub declared: String,
    /// Of a string.
    pub charset: Option<String>,
    /// Where its values come from.
    pub origin: Origin,
}

impl Column {
    fn is(&self, kinds: &str) -> bool {
        kinds.split(' ').any(|kind| kind == self.kind)
    }

    fn is_number(&self) -> bool {
        self.is("tinyint smallint mediumint int bigint decimal")
    }

    fn is_short_string(&self) -> bool {
        self.is("char varchar binary varbinary")
    }

    /// Whether a comparison with its value as text agrees with the order of an index.
    fn can_bound(&self) -> bool {
        self.origin != Origin::RowEnd
            && (self.is_number()
                || self.is_short_string()
                || self.is("date datetime timestamp time uuid inet4 inet6"))
    }

    fn literal(&self, value: &str) -> Result<String> {
        let is_plain = |c: char| c.is_ascii_hexdigit() || " .:-".contains(c);
        ensure!(value.chars().all(is_plain), "{} has an unexpected value as a key", self.name);
        Ok(match &self.charset {
            Some(charset) => format!("_{charset} X'{value}'"),
            None if self.is_short_string() => format!("X'{value}'"),
            None if self.is_number() => format!("CAST('{value}' AS {})", self.number_type()),
            None => format!("'{value}'"),
        })
    }

    fn number_type(&self) -> &str {
        match self.declared.split(' ').next() {
            Some(decimal) if self.kind == "decimal" => decimal,
            _ if self.declared.contains("unsigned") => "UNSIGNED",
            _ => "SIGNED",
        }
    }

    /// An expression that differs for different values, and from which a comma cannot be mistaken for its end.
    fn fingerprint(&self) -> String {
        let name = &self.name;
        let value = match &self.origin {
            Origin::RowEnd if self.kind == "timestamp" => {
                format!("IF({name} < {END_OF_HISTORY}, {name}, 'current')")
            }
            _ if self.is("float double") => format!("CAST({name} AS DOUBLE)"),
            // A dump can change a member's text.
            _ if self.is("enum set") => {
                format!("CONCAT(CAST({name} AS UNSIGNED), ':', MD5({name}))")
            }
            _ if self.is("bit year") => format!("CAST({name} AS UNSIGNED)"),
            _ if self.is_short_string() => format!("CONCAT(LENGTH({name}), ':', BINARY {name})"),
            _ if self.is_number() || self.is("date datetime timestamp time") => name.clone(),
            _ => format!("MD5({name})"),
        };
        format!("IFNULL(BINARY {value}, 'N')")
    }
}

/// What a comparison or a copy needs to know of a table.
#[derive(Clone, Debug)]
pub struct Table {
    /// Its name.
    pub name: TableName,
    /// With those of the period, if it is versioned.
    pub columns: Vec<Column>,
    /// Whether it is a sequence. A snapshot does not cover those.
    pub is_sequence: bool,
    /// The places of the primary key's first columns, as far as they can bound a chunk.
    key: Vec<usize>,
}

impl Table {
    /// Asks a server; `None` if it has no such table.
    ///
    /// # Errors
    /// The session's.
    pub fn describe(session: &mut dyn Sql, name: &TableName) -> Result<Option<Table>> {
        let this = format!("table_schema = {} AND table_name = {}", quote(&name.0), quote(&name.1));
        let found = session.rows(&format!(
            "SELECT table_type FROM information_schema.tables WHERE {this} AND table_type <> 'VIEW'"
        ))?;
        let Some(kind) = found.into_iter().flatten().next() else { return Ok(None) };
        let described = session.rows(&format!(
            "SELECT column_name, data_type, column_type, IF(data_type IN ('enum', 'set'), '', \
             IFNULL(character_set_name, '')), extra, IFNULL(generation_expression, '') \
             FROM information_schema.columns WHERE {this} ORDER BY ordinal_position"
        ))?;
        let mut columns: Vec<_> = described.into_iter().map(column).collect::<Result<_>>()?;
        if kind == "SYSTEM VERSIONED" && columns.iter().all(|of| of.origin != Origin::RowEnd) {
            columns.extend([("row_start", Origin::RowStart), ("row_end", Origin::RowEnd)].map(
                |(name, origin)| Column {
                    name: identifier(name),
                    kind: "timestamp".to_owned(),
                    declared: "timestamp(6)".to_owned(),
                    charset: None,
                    origin,
                },
            ));
        }
        let parts = session.rows(&format!(
            "SELECT column_name, IFNULL(sub_part, '') FROM information_schema.statistics \
             WHERE {this} AND index_name = 'PRIMARY' ORDER BY seq_in_index"
        ))?;
        let place = |part: &Vec<String>| {
            let [name, prefix] = &part[..] else { return None };
            let place = columns.iter().position(|column| column.name == identifier(name))?;
            (prefix.is_empty() && columns[place].can_bound()).then_some(place)
        };
        let key = parts.iter().map_while(place).collect();
        Ok(Some(Table { name: name.clone(), columns, is_sequence: kind == "SEQUENCE", key }))
    }

    /// Whether it keeps the history of its rows.
    #[must_use]
    pub fn is_versioned(&self) -> bool {
        self.columns.iter().any(|column| column.origin == Origin::RowEnd)
    }

    /// Equal for two tables to which the same queries apply.
    #[must_use]
    pub fn shape(&self) -> String {
        let mut shape = format!("{:?}", self.key);
        for Column { name, kind, .. } in &self.columns {
            write!(shape, ", {name} {kind}").expect("writing to a String does not fail");
        }
        shape
    }

    fn source(&self) -> String {
        quoted(&self.name) + if self.is_versioned() { " FOR SYSTEM_TIME ALL" } else { "" }
    }

    /// Spelled out, because the optimizer makes no range of a comparison of rows.
    fn beyond(&self, key: &Key, (first, last): (&str, &str)) -> Result<String> {
        ensure!(key.len() == self.key.len(), "the key of {} has changed", quoted(&self.name));
        let mut condition = String::new();
        for (place, value) in self.key.iter().zip(key).rev() {
            let (name, value) = (&self.columns[*place].name, self.columns[*place].literal(value)?);
            condition = if condition.is_empty() {
                format!("{name} {last} {value}")
            } else {
                format!("({name} {first} {value} OR {name} = {value} AND {condition})")
            };
        }
        Ok(condition)
    }

    /// The condition for the rows of a chunk.
    ///
    /// # Errors
    /// When its keys are not this table's.
    pub fn condition(&self, chunk: &Chunk) -> Result<String> {
        let mut parts = vec!["TRUE".to_owned()];
        parts.extend(chunk.after.as_ref().map(|key| self.beyond(key, (">", ">"))).transpose()?);
        parts.extend(chunk.last.as_ref().map(|key| self.beyond(key, ("<", "<="))).transpose()?);
        Ok(parts.join(" AND "))
    }

    /// The chunk of about so many rows after this key. A table without a usable key is one chunk.
    ///
    /// # Errors
    /// The session's.
    pub fn chunk(&self, session: &mut dyn Sql, after: Option<Key>, rows: u64) -> Result<Chunk> {
        let mut chunk = Chunk { after, last: None };
        if self.key.is_empty() {
            return Ok(chunk);
        }
        let shown = |column: &Column| {
            let function = if column.is_short_string() { "HEX" } else { "CONCAT" };
            format!("{function}({})", column.name)
        };
        let columns = self.key.iter().map(|place| &self.columns[*place]);
        let (values, names): (Vec<_>, Vec<_>) =
            columns.map(|column| (shown(column), column.name.as_str())).unzip();
        let found = session.rows(&format!(
            "SELECT {} FROM {} WHERE {} ORDER BY {} LIMIT {}, 1",
            values.join(", "),
            self.source(),
            self.condition(&chunk)?,
            names.join(", "),
            rows.saturating_sub(1)
        ))?;
        chunk.last = found.into_iter().next();
        Ok(chunk)
    }

    /// The columns that are stored.
    pub fn stored(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.origin != Origin::Virtual)
    }

    /// A query for the number of rows in a chunk, and a checksum of these columns that does not depend on their order.
    ///
    /// # Errors
    /// When its keys are not this table's.
    pub fn checksum<'a>(
        &self,
        chunk: &Chunk,
        columns: impl Iterator<Item = &'a Column>,
    ) -> Result<String> {
        let values: Vec<_> = columns.map(Column::fingerprint).chain(["''".to_owned()]).collect();
        Ok(format!(
            "SELECT COUNT(*), SUM(CAST(CONV(LEFT(MD5(CONCAT_WS(',', {})), 16), 16, 10) AS UNSIGNED)) FROM {} WHERE {}",
            values.join(", "),
            self.source(),
            self.condition(chunk)?
        ))
    }
}

fn column(described: Vec<String>) -> Result<Column> {
    let [name, kind, declared, charset, extra, formula] = fields(described)?;
    let origin = match &*formula {
        "" => Origin::Given,
        "ROW START" => Origin::RowStart,
        "ROW END" => Origin::RowEnd,
        _ if extra.contains("VIRTUAL") => Origin::Virtual,
        _ => Origin::Stored(formula),
    };
    let charset = Some(charset).filter(|charset| !charset.is_empty());
    Ok(Column { name: identifier(&name), kind, declared, charset, origin })
}

/// The first risk that a table is open to; `None` unless it is versioned.
///
/// # Errors
/// The session's.
pub fn least_risk(session: &mut dyn Sql, name: &TableName) -> Result<Option<Risk>> {
    let (database, table) = (quote(&name.0), quote(&name.1));
    let found = session.rows(&format!(
        "SELECT (SELECT MAX(unique_constraint_schema = constraint_schema AND referenced_table_name = table_name) \
         FROM information_schema.referential_constraints WHERE constraint_schema = {database} AND table_name = {table} \
         AND CONCAT(update_rule, delete_rule) RLIKE 'CASCADE|SET') FROM information_schema.tables \
         WHERE table_schema = {database} AND table_name = {table} AND table_type = 'SYSTEM VERSIONED'"
    ))?;
    Ok(found.concat().first().map(|is_own_parent| match is_own_parent.as_str() {
        "1" => Risk::OwnCascade,
        "0" => Risk::Cascade,
        _ => Risk::PartialRow,
    }))
}
