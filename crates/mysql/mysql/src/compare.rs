//! Compares a table on two servers, a range of its primary key at a time. The checksums depend on the stored values
//! alone, and not on the storage engine or the release series.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, ensure};
use innodb::Flavor;
use mywire::{identifier, quote};
use serde::{Deserialize, Serialize};

pub use crate::events::{Changes, Risk, TableName};

/// What a session on MariaDB needs for these queries.
pub const SETTINGS: &str = "SET time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', old_mode = '', \
    system_versioning_asof = DEFAULT; SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
/// A row that ends later is current. The exact time depends on the series.
pub const END_OF_HISTORY: &str = "'2038-01-19'";

/// What differs between the servers. Two servers of one flavor give the same checksums, whatever their series.
#[derive(Debug)]
struct Dialect {
    settings: &'static str,
    /// Gives an expression's digest in hexadecimal digits.
    digest: fn(&str) -> String,
    /// Gives a sum in a type that the daemon's socket can return.
    sum: fn(&str) -> String,
    /// Turns what `information_schema` shows of a generated column into its expression.
    formula: fn(&str) -> String,
}

/// Replicas of earlier releases compare their checksums with a writer's, so these must not change.
const MARIADB: Dialect = Dialect {
    settings: SETTINGS,
    digest: |value| format!("MD5({value})"),
    sum: |value| format!("SUM({value})"),
    formula: str::to_owned,
};

const MYSQL: Dialect = Dialect {
    settings: "SET time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', group_concat_max_len = 4294967295 \
        /*!80030 , show_gipk_in_create_table_and_information_schema = 1 */; \
        SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    // 9.7 has no MD5.
    digest: |value| format!("SHA2({value}, 256)"),
    sum: |value| format!("CAST(SUM({value}) AS CHAR)"),
    formula: unescape_formula,
};

fn dialect(flavor: Flavor) -> &'static Dialect {
    match flavor {
        Flavor::Mariadb => &MARIADB,
        Flavor::Mysql => &MYSQL,
    }
}

/// What a session on this server needs for these queries.
#[must_use]
pub fn settings(flavor: Flavor) -> &'static str {
    dialect(flavor).settings
}

/// MySQL shows an expression as the inside of a string literal, and each byte of its UTF-8 as a character.
fn unescape_formula(shown: &str) -> String {
    let (mut plain, mut characters) = (String::new(), shown.chars());
    while let Some(character) = characters.next() {
        plain.extend(if character == '\\' { characters.next() } else { Some(character) });
    }
    let bytes: Option<Vec<u8>> = plain.chars().map(|byte| u8::try_from(byte).ok()).collect();
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or(plain)
}

/// An expression for the types inside one of MySQL's JSON documents, which its text does not tell. It has three lists,
/// between semicolons: the document's own type, those of all members of objects, and those of all elements of arrays.
/// The objects and arrays come in the order in which they begin in the text.
#[must_use]
pub fn json_types(column: &str) -> String {
    let list = |path: &str| {
        format!(
            "IFNULL((SELECT GROUP_CONCAT(IFNULL(JSON_TYPE(sixfold_value), 'NULL') ORDER BY sixfold_place) FROM \
             JSON_TABLE({column}, '{path}' COLUMNS (sixfold_place FOR ORDINALITY, sixfold_value JSON PATH '$')) inside), '')"
        )
    };
    format!("CONCAT_WS(';', JSON_TYPE({column}), {}, {})", list("$**.*"), list("$**[*]"))
}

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
    fn fingerprint(&self, dialect: &Dialect) -> String {
        let (name, digest) = (&self.name, dialect.digest);
        let value = match &self.origin {
            Origin::RowEnd if self.kind == "timestamp" => {
                format!("IF({name} < {END_OF_HISTORY}, {name}, 'current')")
            }
            _ if self.is("float double") => format!("CAST({name} AS DOUBLE)"),
            // A dump can change a member's text.
            _ if self.is("enum set") => {
                format!("CONCAT(CAST({name} AS UNSIGNED), ':', {})", digest(name))
            }
            // MariaDB's JSON is a kind of text.
            _ if self.is("json") => {
                format!("CONCAT({}, {})", digest(name), digest(&json_types(name)))
            }
            _ if self.is("vector") => digest(&format!("CAST({name} AS BINARY)")),
            _ if self.is("bit year") => format!("CAST({name} AS UNSIGNED)"),
            _ if self.is_short_string() => format!("CONCAT(LENGTH({name}), ':', BINARY {name})"),
            _ if self.is_number() || self.is("date datetime timestamp time") => name.clone(),
            _ => digest(name),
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
    flavor: Flavor,
}

impl Table {
    /// Asks a server; `None` if it has no such table.
    ///
    /// # Errors
    /// The session's.
    pub fn describe(session: &mut dyn Sql, name: &TableName) -> Result<Option<Table>> {
        let this = format!("table_schema = {} AND table_name = {}", quote(&name.0), quote(&name.1));
        let found = session.rows(&format!(
            "SELECT table_type, VERSION() FROM information_schema.tables WHERE {this} AND table_type <> 'VIEW'"
        ))?;
        let Some(found) = found.into_iter().next() else { return Ok(None) };
        let [kind, version] = fields(found)?;
        let flavor = Flavor::of_version(&version);
        let described = session.rows(&format!(
            "SELECT column_name, data_type, column_type, IF(data_type IN ('enum', 'set'), '', \
             IFNULL(character_set_name, '')), extra, IFNULL(generation_expression, '') \
             FROM information_schema.columns WHERE {this} ORDER BY ordinal_position"
        ))?;
        let mut columns: Vec<_> =
            described.into_iter().map(|row| column(row, dialect(flavor))).collect::<Result<_>>()?;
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
        Ok(Some(Table {
            name: name.clone(),
            columns,
            is_sequence: kind == "SEQUENCE",
            key,
            flavor,
        }))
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
        let dialect = dialect(self.flavor);
        let values = columns.map(|column| column.fingerprint(dialect));
        let values: Vec<_> = values.chain(["''".to_owned()]).collect();
        let row = (dialect.digest)(&format!("CONCAT_WS(',', {})", values.join(", ")));
        Ok(format!(
            "SELECT COUNT(*), {} FROM {} WHERE {}",
            (dialect.sum)(&format!("CAST(CONV(LEFT({row}, 16), 16, 10) AS UNSIGNED)")),
            self.source(),
            self.condition(chunk)?
        ))
    }
}

fn column(described: Vec<String>, dialect: &Dialect) -> Result<Column> {
    let [name, kind, declared, charset, extra, formula] = fields(described)?;
    let origin = match &*formula {
        "" => Origin::Given,
        "ROW START" => Origin::RowStart,
        "ROW END" => Origin::RowEnd,
        _ if extra.contains("VIRTUAL") => Origin::Virtual,
        _ => Origin::Stored((dialect.formula)(&formula)),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksums_of_mariadb_are_those_of_earlier_releases() -> Result<()> {
        let described = |name: &str, kind: &str| {
            column([name, kind, kind, "", "", ""].map(str::to_owned).to_vec(), &MARIADB)
        };
        let table = Table {
            name: ("d".to_owned(), "t".to_owned()),
            columns: vec![described("e", "enum")?, described("l", "longtext")?],
            is_sequence: false,
            key: Vec::new(),
            flavor: Flavor::Mariadb,
        };
        assert_eq!(
            table.checksum(&Chunk::default(), table.stored())?,
            "SELECT COUNT(*), SUM(CAST(CONV(LEFT(MD5(CONCAT_WS(',', IFNULL(BINARY CONCAT(CAST(`e` AS UNSIGNED), ':', \
             MD5(`e`)), 'N'), IFNULL(BINARY MD5(`l`), 'N'), '')), 16), 16, 10) AS UNSIGNED)) FROM `d`.`t` WHERE TRUE"
        );
        Ok(())
    }

    #[test]
    fn an_expression_of_mysql_gets_its_quotes_and_characters_back() {
        assert_eq!(
            unescape_formula(r"concat(`a`,_utf8mb4\'\\\'Ã©\')"),
            r"concat(`a`,_utf8mb4'\'é')"
        );
    }
}
