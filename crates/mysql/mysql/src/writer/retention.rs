//! How long binary logs are kept: RDS's procedures for setting that, and the purge.

use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::catalog::lock;
use crate::dialect::Dialect;
use crate::layout::DATA;
use crate::server::Reconnecting;
use crate::storage::Storage;

/// Binary log kept for replicas in any case, and the most files for that.
const BYTES_KEPT: u64 = 8 << 20;
const FILES_KEPT_MAX: usize = 16;
const NO_SUCH_TABLE: u16 = 1146;

/// They are gone after a dump of another server's `mysql` database was loaded.
pub fn has_procedures(session: &mut Reconnecting, dialect: &Dialect) -> bool {
    session.query(dialect.sql.has_retention).is_ok_and(|rows| rows.value() == Some("2"))
}

/// Nothing here is logged, because an outside replica has none of it.
pub fn define_procedures(
    session: &mut Reconnecting,
    dialect: &Dialect,
) -> Result<(), mywire::Error> {
    let sql = &dialect.sql;
    let mut statements = vec![
        format!(
            "CREATE TABLE IF NOT EXISTS mysql.rds_configuration (name VARCHAR(100) PRIMARY KEY, value VARCHAR(100), \
             description VARCHAR(300) NOT NULL) {} CHARSET = ascii",
            sql.retention_engine
        ),
        "INSERT IGNORE INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL, \
         'Hours for which binary logs are kept. With NULL, only the newest are.')"
            .to_owned(),
    ];
    let show =
        "() SQL SECURITY INVOKER SELECT name, value, description FROM mysql.rds_configuration";
    let set = format!(
        "(setting TEXT, hours TEXT) SQL SECURITY {} BEGIN \
         IF NOT (LOWER(setting) <=> 'binlog retention hours') THEN SIGNAL SQLSTATE '45000' \
         SET MESSAGE_TEXT = 'Unknown setting; Sixfold has only ''binlog retention hours'''; END IF; \
         IF hours NOT RLIKE '^[0-9]+$' OR hours NOT BETWEEN 1 AND 2160 THEN SIGNAL SQLSTATE '45000' \
         SET MESSAGE_TEXT = 'binlog retention hours must be NULL, or from 1 to 2160'; END IF; \
         IF hours IS NOT NULL AND NOT @@log_bin THEN SIGNAL SQLSTATE '45000' \
         SET MESSAGE_TEXT = 'This server has no binary log; on the writer, remove the parameter log_bin=OFF and reboot it'; END IF; \
         COMMIT; {} END",
        sql.retention_security, sql.store_retention
    );
    statements.extend((sql.replace_procedure)("mysql.rds_show_configuration", show));
    statements.extend((sql.replace_procedure)("mysql.rds_set_configuration", &set));
    statements.extend(sql.grant_retention.iter().map(|grant| (*grant).to_owned()));
    run_unlogged(session, dialect, &statements)
}

/// Runs statements, which may be compound ones, without writing them to the binary log.
pub fn run_unlogged(
    session: &Reconnecting,
    dialect: &Dialect,
    statements: &[String],
) -> Result<(), mywire::Error> {
    let statements: Vec<_> = statements.iter().map(|text| (dialect.sql.compound)(text)).collect();
    session.open()?.query(&format!("SET sql_log_bin = 0; {}", statements.join("; "))).map(drop)
}

/// The server keeps a file that recovery or a connected reader still needs.
pub fn purge(session: &mut Reconnecting, dir: &Path, storage: &Storage) -> anyhow::Result<()> {
    let name = |(number, _): &(u64, u64)| format!("binlog.{number:06}");
    let names: Vec<String> = lock(&storage.catalog).binlogs().iter().map(name).collect();
    let path = |name: &String| dir.join(DATA).join(name);
    let (mut first_kept, mut bytes) = (names.len(), 0);
    while first_kept > 0 && bytes < BYTES_KEPT && names.len() - first_kept < FILES_KEPT_MAX {
        first_kept -= 1;
        bytes += path(&names[first_kept]).metadata()?.len();
    }
    if first_kept == 0 {
        return Ok(());
    }
    // A log has ended when the next was begun. The files' own times are those of the server's start.
    let (seconds, now) = (retention_seconds(session)?, UNIX_EPOCH.elapsed()?.as_secs());
    let is_old = |next: &&String| {
        seconds == 0 || begun_at(storage, next).is_some_and(|at| at.saturating_add(seconds) < now)
    };
    if let Some(name) = names[1..=first_kept].iter().take_while(is_old).last() {
        session.query(&format!("PURGE BINARY LOGS TO '{name}'"))?;
    }
    Ok(())
}

fn retention_seconds(session: &mut Reconnecting) -> Result<u64, mywire::Error> {
    let mut number = |sql| {
        Ok::<u64, mywire::Error>(
            session.query(sql)?.value().and_then(|text| text.parse().ok()).unwrap_or(0),
        )
    };
    let hours = match number(
        "SELECT value FROM mysql.rds_configuration WHERE name = 'binlog retention hours'",
    ) {
        Err(error) if error.code() == Some(NO_SUCH_TABLE) => 0,
        hours => hours?,
    };
    Ok(number("SELECT @@binlog_expire_logs_seconds")?.max(hours.saturating_mul(3600)))
}

/// The time of a log's first event. It comes from storage, because a damaged local copy could make a log seem old.
fn begun_at(storage: &Storage, name: &str) -> Option<u64> {
    let time = storage.file_bytes(name.as_bytes(), 4..8, &|| true).ok()?;
    Some(u64::from(u32::from_le_bytes(time.try_into().ok()?))).filter(|seconds| *seconds > 0)
}
