//! Stored generated columns (rule M27). `differential` has the cases in which one session's zone differs.

use anyhow::{Result, ensure};
use tests::Moments;
use tests::cluster::open_to_everyone;

use super::harness::{Instance, Session, connect, ready, up, value};

const COLUMNS: &str = "id INT PRIMARY KEY, a INT, b INT, sum INT AS (a + b) STORED, word TEXT AS (REPEAT('x', a)) STORED, \
    twice INT AS (2 * sum) VIRTUAL, KEY (sum), KEY (twice)";
const TABLES: [(&str, &str); 4] = [
    ("plain", ""),
    ("noted", ""),
    ("parts", "PARTITION BY KEY (id) PARTITIONS 2"),
    ("versions", "WITH SYSTEM VERSIONING"),
];
const WRONG: &str = "NOT (sum <=> a + b AND word <=> REPEAT('x', a) AND twice <=> 2 * sum)";

/// The old row of an update keeps its values, which is right only if the server has read them.
/// The values are few, so one that is left over from another row often equals the new one.
pub(super) fn check_upserts(root: &mut Session) -> Result<()> {
    let mut random = Moments::from_seed(27);
    root.query("CREATE DATABASE upserts; USE upserts")?;
    for (table, options) in TABLES {
        root.query(&format!("CREATE TABLE {table} ({COLUMNS}) {options}"))?;
    }
    root.query(
        "CREATE TABLE seen (a INT, b INT, sum INT, word TEXT, twice INT);
         CREATE TRIGGER old_rows AFTER UPDATE ON noted FOR EACH ROW INSERT INTO seen VALUES (OLD.a, OLD.b, OLD.sum, OLD.word, OLD.twice)",
    )?;
    for session in ["binlog_row_image = FULL", "binlog_row_image = MINIMAL", "sql_log_bin = 0"] {
        for (table, _) in TABLES {
            let mut script = format!("SET {session}; BEGIN;");
            for _ in 0..20 {
                let [id, other, a, b] = [4, 4, 3, 2].map(|limit| random.below(limit));
                let rows =
                    format!("INTO {table} (id, a, b) VALUES ({id}, {a}, {b}), ({other}, {b}, {a})");
                script += &match random.below(3) {
                    0 => format!("REPLACE {rows};"),
                    1 => format!("INSERT {rows} ON DUPLICATE KEY UPDATE a = VALUE(a);"),
                    _ => format!("INSERT {rows} ON DUPLICATE KEY UPDATE b = sum % 2;"),
                };
                script += &format!("INSERT INTO seen SELECT a, b, sum, word, twice FROM {table};");
            }
            root.query(&(script + "COMMIT"))?;
            let checked = root.query(&format!("CHECK TABLE {table} EXTENDED"))?;
            ensure!(checked.get("Msg_text") == Some("OK"), "{session}: {checked:?}");
        }
        for rows in ["seen", "versions FOR SYSTEM_TIME ALL"] {
            let wrong = value(root, &format!("SELECT COUNT(*) FROM {rows} WHERE {WRONG}"))?;
            ensure!(wrong == "0", "{session}: {wrong} rows of {rows} are wrong");
        }
    }
    root.query("SET sql_log_bin = 1, binlog_row_image = DEFAULT; DROP DATABASE upserts")?;
    Ok(())
}

/// A parameter takes effect at each instance's next start, so for a while their defaults differ.
pub(super) fn check_unequal_defaults() -> Result<()> {
    let options = ["--engine-version=11.8", "--set=default_time_zone=+09:00"];
    let Some(cluster) = up(&options, &[])? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    open_to_everyone(dir.path())?;
    let mut root = connect(cluster.writer_port())?;
    root.query(
        "CREATE DATABASE d; CREATE TABLE d.t (at TIMESTAMP, hour INT AS (HOUR(at)) STORED)",
    )?;
    let own = ["--set=default_time_zone=-05:00", "--set=sixfold.replica_compare_interval=0"];
    let _other = Instance::start(&cluster, &dir.path().join("other"), &own)?;
    let mut replica = connect(ready(&cluster, "other", "replica")?)?;
    let position = value(
        &mut root,
        "INSERT INTO d.t (at) VALUES ('2026-03-02 01:00:00'); SELECT @@gtid_binlog_pos",
    )?;
    // A move would close this session.
    let hour =
        value(&mut replica, &format!("DO MASTER_GTID_WAIT('{position}'); SELECT hour FROM d.t"))?;
    ensure!(hour == "1", "the replica has the hour {hour}");
    Ok(())
}
