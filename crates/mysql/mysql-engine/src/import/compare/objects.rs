//! Compares what is neither a table's rows nor its definition, once the source's writes have stopped.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use mysql::compare::{TableName, fields, quoted};

use crate::import::defaults;
use crate::import::tables::{self, Session, listed};

/// Drops the copy's tables that the source does not have, and returns their names.
pub(super) fn drop_surplus(
    local: &mut dyn Session,
    wanted: &BTreeSet<&TableName>,
) -> Result<Vec<String>> {
    let all = tables::names(local, "TRUE")?;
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
pub(super) fn raise_counters(source: &mut dyn Session, local: &mut dyn Session) -> Result<()> {
    let ours = counters(local)?;
    for (name, next) in counters(source)? {
        if ours.get(&name).is_some_and(|own| *own < next) {
            local.rows(&format!(
                "SET sql_log_bin = 0; ALTER TABLE {} AUTO_INCREMENT = {next}{}",
                quoted(&name),
                defaults::kept(source, &name)?
            ))?;
        }
    }
    Ok(())
}

fn counters(server: &mut dyn Session) -> Result<BTreeMap<TableName, u64>> {
    let sql = format!(
        "SELECT table_schema, table_name, auto_increment {} AND auto_increment IS NOT NULL",
        server.dialect().user_tables()
    );
    let parse = |row| {
        let [database, table, next] = fields(row)?;
        Ok(((database, table), next.parse()?))
    };
    server.rows(&sql)?.into_iter().map(parse).collect()
}

/// Compares views and triggers by name and by the dialect's fields. A view's text depends on the series.
pub(super) fn compare(source: &mut dyn Session, local: &mut dyn Session) -> Result<()> {
    let mut different = BTreeSet::new();
    let dialect = source.dialect();
    let views = format!(
        "SELECT 'view', CONCAT(table_schema, '.', table_name), {} FROM information_schema.views WHERE {}",
        dialect.comparison.of_view,
        dialect.is_users()
    );
    let triggers = format!(
        "SELECT 'trigger', CONCAT(trigger_schema, '.', trigger_name), {} FROM information_schema.triggers WHERE {}",
        dialect.comparison.of_trigger,
        dialect.is_users_in("trigger_schema", "event_object_table")
    );
    for sql in [&views, &triggers] {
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
