//! Local clusters of MySQL 8.4 and 9.7, from 0.5.0 on. They have format 2 of the MySQL catalog, and each its own redo.

use std::path::Path;

use anyhow::{Result, ensure};
use tests::cluster::free_port_pair;

use super::super::dev::Dev;
use super::super::outputs::{Lines, Tour};
use super::super::{Cluster as _, Release, data};
use super::{DEV_LEFT_OUT, Fixture, Opening, relocate_dev};
use crate::mysql::harness::{Session, connect, eventually, numbers, value};

pub(super) const FIXTURE_8_4: Fixture = Fixture {
    name: "mysql-8.4",
    since: Release::V0_5,
    can_run: |_| tests::installed::mysql("8.4"),
    write: |release, dir| write(release, dir, "8.4"),
    left_out: DEV_LEFT_OUT,
    relocate: relocate_dev,
    open,
};
pub(super) const FIXTURE_9_7: Fixture = Fixture {
    name: "mysql-9.7",
    can_run: |_| tests::installed::mysql("9.7"),
    write: |release, dir| write(release, dir, "9.7"),
    ..FIXTURE_8_4
};

const ROWS: u64 = 2000;
/// The catalog has both, so that copies of the volume get them.
const SETTINGS: [&str; 2] = ["--set=lower_case_table_names=1", "--set=partial_revokes=ON"];
/// Aurora's variables, table and procedures.
const SQL_INTERFACE: [&str; 3] = [
    "SELECT CONCAT('sql variable | ', variable_name)
     FROM performance_schema.global_variables WHERE variable_name LIKE 'aurora%'",
    "SELECT CONCAT('sql column | replica_host_status.', LOWER(column_name))
     FROM information_schema.columns WHERE table_name = 'REPLICA_HOST_STATUS'",
    "SELECT CONCAT('sql procedure | ', routine_name)
     FROM information_schema.routines WHERE routine_schema = 'mysql' AND routine_name LIKE 'rds%'",
];

fn write(release: Release, dir: &Path, series: &str) -> Result<()> {
    let arguments =
        ["--engine=mysql", "--engine-version", series, "--set=innodb_buffer_pool_size=16M"];
    let dev = Dev::up(&release.build()?, dir, &[&arguments[..], &SETTINGS].concat())?;
    let mut session = connect(dev.port())?;
    // The highest id is deleted, so only the stored counter knows it.
    session.query(&format!(
        "CREATE DATABASE shop; USE shop;
         CREATE TABLE Orders (id INT AUTO_INCREMENT PRIMARY KEY, note VARCHAR(40), KEY (note));
         INSERT INTO orders SELECT seq, CONCAT('order ', seq) FROM {};
         DELETE FROM orders WHERE id % 100 = 0;
         ALTER TABLE orders ADD COLUMN parcels INT DEFAULT 1 AFTER id, ALGORITHM = INSTANT;
         UPDATE orders SET note = 'shipped', parcels = 2 WHERE id % 10 = 1",
        numbers(ROWS)
    ))?;
    dev.snapshot("monday")?;
    session.query("BEGIN; DELETE FROM orders WHERE id < 50")?;
    dev.sixfold("node wait")?;
    dev.crash()
}

/// Checks that two queries return the same rows.
pub(super) fn compare_rows(session: &mut Session, rows: &str, expected: &str) -> Result<()> {
    let differing = format!(
        "SELECT (SELECT COUNT(*) FROM ({rows} EXCEPT {expected}) extra)
              + (SELECT COUNT(*) FROM ({expected} EXCEPT {rows}) lost)"
    );
    let count = value(session, &differing)?;
    ensure!(count == "0", "{count} rows differ in {rows}");
    Ok(())
}

fn check(port: u16) -> Result<()> {
    let mut session = connect(port)?;
    let expected = format!(
        "(SELECT seq, IF(seq % 10 = 1, 2, 1), IF(seq % 10 = 1, 'shipped', CONCAT('order ', seq))
          FROM {} WHERE seq % 100 <> 0)",
        numbers(ROWS)
    );
    for index in ["PRIMARY", "note"] {
        let rows = format!(
            "(SELECT id, parcels, note FROM shop.ORDERS FORCE INDEX ({index}) WHERE id > 0 AND note > '')"
        );
        compare_rows(&mut session, &rows, &expected)?;
    }
    ensure!(value(&mut session, "SELECT @@partial_revokes")? == "1", "partial_revokes is off");
    session.query("INSERT INTO shop.orders (note) VALUES ('new')")?;
    let id: u64 = value(&mut session, "SELECT LAST_INSERT_ID()")?.parse()?;
    ensure!(id > ROWS, "id {id} is used again");
    Ok(())
}

fn sql_interface(port: u16) -> Result<Lines> {
    let (mut session, mut lines) = (connect(port)?, Lines::new());
    for query in SQL_INTERFACE {
        // The writer defines the procedures in the background.
        lines.extend(eventually(|| {
            let rows = session.query(query)?.rows;
            ensure!(!rows.is_empty(), "nothing is found by {query}");
            Ok(rows.into_iter().flatten().flatten())
        })?);
    }
    Ok(lines)
}

fn open(&Opening { build, expected, .. }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let dev = Dev::up(build, dir, &[])?;
    check(dev.port())?;
    data::check_nodes(&dev)?;
    let port = free_port_pair()?;
    dev.sixfold("restore --name restored --snapshot monday")?;
    dev.sixfold(&format!("dev serve restored --port {port}"))?;
    check(port)?;
    let Some(expected) = expected else { return Ok(Lines::new()) };
    let mut tour = Tour::new(&dev)?;
    tour.seen = sql_interface(dev.port())?;
    tour.settle(expected, |tour| {
        ["status", "cluster show main"].into_iter().try_for_each(|command| tour.run(command))?;
        tour.metrics("writer")
    })?;
    Ok(tour.seen)
}
