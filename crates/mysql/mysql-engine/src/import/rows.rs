//! Copies the rows of all tables as of one snapshot. `mariadb-dump` would round `FLOAT` to six digits, and would read
//! tables of other engines outside its snapshot.

use anyhow::{Context as _, Result};
use mywire::{identifier, quote};

use super::checks::{self, NOT_INNODB, USER_TABLES};
use super::remote::Remote;

const STATEMENT_BYTES: usize = 1 << 20;
const BEFORE_LOADING: &str = "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', \
    foreign_key_checks = 0, check_constraint_checks = 0, system_versioning_insert_history = 1;";
/// The client then prints every string as the hexadecimal digits of its stored bytes.
const BEFORE_READING: &str =
    "SET time_zone = '+00:00', character_set_results = binary, net_write_timeout = 86400";

/// Takes a line of SQL.
pub(super) type Load<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

/// A query on the source, and the beginning of the statements that store its rows.
struct Transfer {
    select: String,
    insert: String,
}

/// Returns the snapshot's GTID position.
pub(super) fn copy(remote: &mut Remote, mut reader: Remote, load: Load<'_>) -> Result<String> {
    let (first, later) = (plan(remote, NOT_INNODB)?, plan(remote, "engine = 'InnoDB'")?);
    let locked = checks::tables(remote, NOT_INNODB)?;
    if !locked.is_empty() {
        remote.rows(&format!("FLUSH LOCAL TABLES {} WITH READ LOCK", locked.join(", ")))?;
    }
    reader.rows("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ; START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
    let place = reader.rows("SHOW STATUS LIKE 'binlog_snapshot_%'")?;
    let place: Vec<_> =
        place.iter().filter_map(|row| row.get(1)).map(|value| quote(value)).collect();
    let position =
        reader.value(&format!("CONVERT(BINLOG_GTID_POS({}) USING ascii)", place.join(", ")))?;
    reader.rows(BEFORE_READING)?;
    load(BEFORE_LOADING.as_bytes())?;
    first.iter().try_for_each(|transfer| run(&mut reader, transfer, load))?;
    remote.rows("UNLOCK TABLES")?;
    later.iter().try_for_each(|transfer| run(&mut reader, transfer, load))?;
    Ok(position)
}

fn plan(remote: &mut Remote, condition: &str) -> Result<Vec<Transfer>> {
    let mut transfers = Vec::new();
    for table in remote.rows(&format!(
        "SELECT table_schema, table_name, table_type {USER_TABLES} AND {condition}"
    ))? {
        let [database, table, kind] =
            <[String; 3]>::try_from(table).ok().context("unexpected answer")?;
        let described = remote.rows(&format!(
            "SELECT column_name, data_type, IF(is_generated = 'NEVER', '', generation_expression) \
             FROM information_schema.columns WHERE table_schema = {} AND table_name = {}",
            quote(&database),
            quote(&table)
        ))?;
        // Each column's name, and how it is read.
        let (mut columns, mut period) = (Vec::new(), ["row_start", "row_end"].map(identifier));
        for column in described {
            let [name, kind, formula] =
                <[String; 3]>::try_from(column).ok().context("unexpected answer")?;
            let name = identifier(&name);
            match (&*formula, &*kind) {
                ("ROW START", _) => period[0] = name,
                ("ROW END", _) => period[1] = name,
                ("", "float") => columns.push((name.clone(), format!("CAST({name} AS DOUBLE)"))),
                ("", "inet4" | "inet6" | "uuid") => {
                    columns.push((name.clone(), format!("CAST({name} AS BINARY)")))
                }
                ("", _) => columns.push((name.clone(), name)),
                _ => {}
            }
        }
        let name = format!("{}.{}", identifier(&database), identifier(&table));
        let transfer = |more: &[String], filter: &str| {
            let all =
                columns.iter().cloned().chain(more.iter().map(|name| (name.clone(), name.clone())));
            let (names, values): (Vec<_>, Vec<_>) = all.unzip();
            // The client prints NULL like an empty string.
            let values: Vec<_> =
                values.iter().map(|value| format!("{value} <=> NULL, {value}")).collect();
            Transfer {
                select: format!("SELECT {} FROM {name} {filter}", values.join(", ")),
                insert: format!("INSERT INTO {name} ({}) VALUES ", names.join(", ")),
            }
        };
        if kind == "SYSTEM VERSIONED" {
            // Current rows end at the last time that the server knows, which depends on its series.
            transfers.push(transfer(&period[..1], ""));
            transfers.push(transfer(
                &period,
                &format!("FOR SYSTEM_TIME ALL WHERE {} < '2038-01-19'", period[1]),
            ));
        } else {
            transfers.push(transfer(&[], ""));
        }
    }
    Ok(transfers)
}

fn run(reader: &mut Remote, transfer: &Transfer, load: Load<'_>) -> Result<()> {
    let mut rows = String::new();
    let mut store = |rows: &mut String| match std::mem::take(rows).strip_suffix(',') {
        Some(rows) => load(format!("{}{rows};", transfer.insert).as_bytes()),
        None => Ok(()),
    };
    reader.for_each_line(&transfer.select, &mut |line| {
        let printed: Vec<_> = line.split('\t').collect();
        let values: Vec<_> = printed.as_chunks().0.iter().map(literal).collect();
        rows.extend(["(", &values.join(","), "),"]);
        if rows.len() < STATEMENT_BYTES { Ok(()) } else { store(&mut rows) }
    })?;
    store(&mut rows)
}

/// What is not printed in hexadecimal is a number or a time.
fn literal([is_null, printed]: &[&str; 2]) -> String {
    match printed.strip_prefix("0x") {
        _ if *is_null == "1" => "NULL".to_owned(),
        Some(digits) => format!("X'{digits}'"),
        None => quote(printed),
    }
}
