//! With data checksums, reading tables that are larger than the cache writes no WAL (cache rule C26).

use anyhow::{Result, ensure};
use postgres::Client;
use tests::hard::{run, same, sound, value};
use tests::resident::wait_for_resident_below;
use tests::{Cluster, Options};

use super::transactions::restart_daemon;

const SMALL: [&str; 3] = ["--cache-size=4MB", "--set=shared_buffers=1MB", "--set=autovacuum=off"];
/// Each table has a row to a page. With the rows that it must show.
const TABLES: [(&str, i64); 6] = [
    ("vacuumed", 600),
    ("updated", 600),
    ("loaded", 600),
    ("deleted", 300),
    ("rolled_back", 600),
    ("cut_off", 600),
];

fn insert(table: &str, from: u32) -> String {
    format!(
        "insert into {table} select n, repeat('x', 700) from generate_series({from}, {from} + 599) n"
    )
}

/// Reads every table, by a scan and by key, and returns the WAL records that each has logged.
fn records_logged(client: &mut Client) -> Result<Vec<(&'static str, i64)>> {
    let mut logged = Vec::new();
    for (table, rows) in TABLES {
        let by_key = format!(
            "select count((select pad from {table} where id = k)) from generate_series(1, 600) k"
        );
        let mut records = 0;
        // An index is told of dead rows by hints too, which only VACUUM logs.
        let queries = [format!("select count(*) from {table} where pad <> ''"), by_key];
        for query in queries.iter().take(if table == "deleted" { 1 } else { 2 }) {
            let plan =
                client.simple_query(&format!("explain (analyze, wal, format json) {query}"))?;
            let text = plan.iter().find_map(|message| match message {
                postgres::SimpleQueryMessage::Row(row) => row.get(0),
                _ => None,
            });
            let plan: serde_json::Value = serde_json::from_str(text.unwrap_or_default())?;
            records += plan[0]["Plan"]["WAL Records"].as_i64().unwrap_or(i64::MAX / 4);
            same(query, &[value::<i64>(client, query)?], &[rows])?;
        }
        logged.push((table, records));
    }
    Ok(logged)
}

fn reads_write_nothing(options: Options) -> Result<()> {
    let cluster = Cluster::up(options)?;
    let (mut client, mut cut_off) = (cluster.connect()?, cluster.connect()?);
    ensure!(value::<String>(&mut client, "show data_checksums")? == "on");
    for (table, _) in TABLES {
        let create =
            format!("create table {table}(id int primary key, pad text) with (fillfactor = 10)");
        run(&mut client, &format!("{create}; {}", insert(table, 1)))?;
    }
    run(&mut client, "update updated set pad = repeat('y', 700); vacuum vacuumed, updated")?;
    run(&mut cut_off, &format!("begin; delete from cut_off; {}", insert("cut_off", 601)))?;
    run(&mut client, "checkpoint")?;
    cluster.kill("writer", "KILL")?;
    cluster.start("writer")?;

    // A transaction that stays open holds up neither the hints of later ones, nor does it get any.
    let (mut client, mut open) = (cluster.connect_when_ready()?, cluster.connect()?);
    run(&mut open, "begin; delete from loaded where id % 2 = 0")?;
    run(&mut client, "delete from deleted where id % 2 = 0")?;
    run(
        &mut client,
        &format!("begin; delete from rolled_back; {}; rollback", insert("rolled_back", 601)),
    )?;
    run(&mut client, "checkpoint; checkpoint")?;
    records_logged(&mut client)?;
    let nothing = TABLES.map(|(table, _)| (table, 0));
    for restarts in [false, true] {
        if restarts {
            restart_daemon(&cluster)?;
            run(&mut client, "checkpoint")?;
        }
        run(&mut client, "checkpoint; select pg_logical_emit_message(true, 'flush', '')")?;
        wait_for_resident_below(&cluster, 8 << 20)?;
        same("records logged by a repeated read", &records_logged(&mut client)?, &nothing)?;
    }
    same(
        "the open transaction's rows",
        &[value::<i64>(&mut open, "select count(*) from loaded")?],
        &[300],
    )?;
    run(&mut open, "commit")?;
    same("rows afterwards", &[value::<i64>(&mut client, "select count(*) from loaded")?], &[300])?;
    sound(&cluster)
}

#[test]
fn a_repeated_read_logs_nothing_on_postgresql_18() -> Result<()> {
    if !tests::installed::postgresql(18) {
        return Ok(());
    }
    reads_write_nothing(crate::versions::options(18, &SMALL)?)
}

mod full {
    use super::*;

    #[test]
    fn a_repeated_read_logs_nothing_with_checksums() -> Result<()> {
        reads_write_nothing(Options::with(&[&SMALL[..], &["--data-checksums=on"]].concat()))
    }
}
