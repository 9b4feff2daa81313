//! Compares what is neither a table's rows nor its definition, once the source's writes have stopped.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use mysql::compare::{Sql, TableName, fields, quoted};

use crate::import::checks::{self, USER_TABLES, listed};

/// The text of a view or a trigger depends on the series.
const OBJECTS: [&str; 5] = [
    "SELECT 'view', CONCAT(table_schema, '.', table_name) FROM information_schema.tables \
     WHERE table_type = 'VIEW' AND table_schema NOT IN ('sys', 'mysql')",
    "SELECT 'trigger', CONCAT(trigger_schema, '.', trigger_name), event_object_table FROM information_schema.triggers \
     WHERE trigger_schema <> 'sys'",
    "SELECT LOWER(type), CONCAT(db, '.', name), MD5(body) FROM mysql.proc WHERE db NOT IN ('sys', 'mysql')",
    "SELECT 'event', CONCAT(db, '.', name) FROM mysql.event",
    "SELECT 'account', CONCAT(user, '@', host), MD5(IFNULL(JSON_VALUE(priv, '$.authentication_string'), '')) \
     FROM mysql.global_priv WHERE user NOT IN ('mariadb.sys', 'sixfold', 'sixfold_replica', 'sixfold_import')",
];

/// Drops the copy's tables that the source does not have, and returns their names.
pub(super) fn drop_surplus(
    local: &mut dyn Sql,
    wanted: &BTreeSet<&TableName>,
) -> Result<Vec<String>> {
    let all = checks::names(local, "TRUE")?;
    let surplus: Vec<_> = all.iter().filter(|name| !wanted.contains(name)).map(quoted).collect();
    if !surplus.is_empty() {
        local.rows(&format!(
            "SET sql_log_bin = 0, foreign_key_checks = 0; DROP TABLE {}",
            surplus.join(", ")
        ))?;
    }
    Ok(surplus)
}

/// Keeps the copy from giving out an `AUTO_INCREMENT` number that the source has used. The log lacks those of rows that
/// were rolled back.
pub(super) fn raise_counters(source: &mut dyn Sql, local: &mut dyn Sql) -> Result<()> {
    let ours = counters(local)?;
    for (name, next) in counters(source)? {
        if ours.get(&name).is_some_and(|own| *own < next) {
            local.rows(&format!(
                "SET sql_log_bin = 0; ALTER TABLE {} AUTO_INCREMENT = {next}",
                quoted(&name)
            ))?;
        }
    }
    Ok(())
}

fn counters(server: &mut dyn Sql) -> Result<BTreeMap<TableName, u64>> {
    let sql = format!(
        "SELECT table_schema, table_name, auto_increment {USER_TABLES} AND auto_increment IS NOT NULL"
    );
    let parse = |row| {
        let [database, table, next] = fields(row)?;
        Ok(((database, table), next.parse()?))
    };
    server.rows(&sql)?.into_iter().map(parse).collect()
}

pub(super) fn compare(source: &mut dyn Sql, local: &mut dyn Sql) -> Result<()> {
    let mut different = BTreeSet::new();
    for sql in OBJECTS {
        let [theirs, ours] = [source.rows(sql)?, local.rows(sql)?].map(BTreeSet::from_iter);
        different.extend(
            theirs.symmetric_difference(&ours).map(|row| row[..row.len().min(2)].join(" ")),
        );
    }
    ensure!(
        different.is_empty(),
        "the copy differs from the source in {}; create or drop each again on the source, with sql_log_bin on, and cut over again",
        listed(&Vec::from_iter(different))
    );
    Ok(())
}
