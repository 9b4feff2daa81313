//! Which of the source's tables are the users', and what becomes of the server's own.
//!
//! A table of the database `mysql` that is in none of the dialect's lists is the users', and is treated like any other.

use anyhow::Result;
use mysql::compare::{Sql, TableName, fields, quoted};

use super::dialect::Dialect;

const NAMES_LISTED_MAX: usize = 10;
pub(super) const NOT_INNODB: &str = "engine <> 'InnoDB'";

/// A session on the source or on the copy.
pub(super) trait Session: Sql {
    fn dialect(&self) -> &'static Dialect;
}

/// A table in which the server keeps what users have told it.
pub(super) struct SystemTable {
    pub name: &'static str,
    /// The condition for the rows that are compared. The others are Sixfold's, or come with the server's release.
    pub rows: &'static str,
    /// The columns in which a faithful replica has other values than its source.
    pub unreplicated: &'static [&'static str],
    /// Whether it has sampled statistics, which a replayed `ANALYZE TABLE` computes anew.
    pub is_sampled: bool,
}

impl SystemTable {
    pub const fn whole(name: &'static str) -> SystemTable {
        SystemTable { name, rows: "TRUE", unreplicated: &[], is_sampled: false }
    }
}

impl Dialect {
    /// The system tables that are copied with their definitions.
    fn copied_system_names(&self) -> impl Iterator<Item = &'static str> {
        self.system
            .compared
            .iter()
            .map(|table| table.name)
            .chain(self.system.only_copied.iter().copied())
    }

    /// A condition on `table_schema` and `table_name`, for the users' tables and views.
    pub fn is_users(&self) -> String {
        self.is_users_in("table_schema", "table_name")
    }

    /// The same for the columns of these names.
    pub fn is_users_in(&self, database: &str, table: &str) -> String {
        let synchronized = self.system.synchronized.iter().map(|table| table.name);
        let left_behind = self.system.left_behind.iter().map(|(names, _)| *names);
        let known: Vec<_> =
            self.copied_system_names().chain(synchronized).chain(left_behind).collect();
        format!(
            "{} AND NOT (BINARY {database} = 'mysql' AND {table} RLIKE '(?-i)^({})$')",
            is_copied_database(database),
            known.join("|")
        )
    }

    /// The end of a query for the users' tables.
    pub fn user_tables(&self) -> String {
        format!("FROM information_schema.tables WHERE table_type <> 'VIEW' AND {}", self.is_users())
    }
}

/// A condition for the databases that are copied.
pub(super) fn is_copied_database(column: &str) -> String {
    format!("BINARY {column} NOT IN ('sys', 'information_schema', 'performance_schema')")
}

/// The users' tables for which the condition holds.
pub(super) fn names(session: &mut dyn Session, condition: &str) -> Result<Vec<TableName>> {
    let from = session.dialect().user_tables();
    let rows =
        session.rows(&format!("SELECT table_schema, table_name {from} AND ({condition})"))?;
    rows.into_iter().map(|row| fields(row).map(TableName::from)).collect()
}

/// The same in quotes.
pub(super) fn quoted_names(session: &mut dyn Session, condition: &str) -> Result<Vec<String>> {
    Ok(names(session, condition)?.iter().map(quoted).collect())
}

/// The system tables that this server has, of those that are copied.
pub(super) fn system_names(session: &mut dyn Session) -> Result<Vec<TableName>> {
    let present = session.rows("SHOW TABLES FROM mysql")?.concat();
    let copied = session
        .dialect()
        .copied_system_names()
        .filter(|name| present.iter().any(|found| found == name));
    Ok(copied.map(|name| ("mysql".to_owned(), name.to_owned())).collect())
}

/// Names for a message.
pub(super) fn listed(names: &[String]) -> String {
    match names.split_at_checked(NAMES_LISTED_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
